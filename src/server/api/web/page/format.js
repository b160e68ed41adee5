// Formats numbers and times with their units.

export const count = (number) => number.toLocaleString('en');
export const tenths = (number) => number.toLocaleString('en', { maximumFractionDigits: number < 100 ? 1 : 0 });
export const rounded = (number) => number.toLocaleString('en', number < 100 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 0 });
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;

export function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, size)) / 10));
  return `${rounded(size / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** A number of seconds, rounded down to a unit that suits it. */
export function span(seconds) {
  const [size, unit] = [[86400, 'days'], [3600, 'h'], [60, 'min']].find(([least]) => seconds >= 2 * least) ?? [1, 's'];
  return `${count(Math.floor(seconds / size))} ${unit}`;
}

/** The time of day in the browser's zone, as HH:MM:SS. */
export const clock = (ms) => new Date(ms).toTimeString().slice(0, 8);

/** A time of today as HH:MM:SS, and any other with its date. */
export function moment(ms) {
  const day = (time) => new Date(time).toLocaleDateString('en-GB', { dateStyle: 'medium' });
  return day(ms) === day(Date.now()) ? clock(ms) : `${day(ms)}, ${clock(ms)}`;
}
