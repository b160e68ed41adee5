// Shows each member's version, alarms, size, requests, watchers and leases. All members' charts have the same scale.

import { element, listed, listeners, members } from '/page.js';

/** The width of a chart. */
const WINDOW_MS = 300_000;

/** The upper bounds of the first and the last bounded bucket of the latency histogram. */
const FASTEST_US = 625;
const SLOWEST_US = 10_240_000;

const body = document.querySelector('#usage tbody');

const count = (number) => number.toLocaleString('en');
const tenths = (number) => number.toLocaleString('en', { maximumFractionDigits: number < 100 ? 1 : 0 });
const rounded = (number) => number.toLocaleString('en', number < 100 ? { maximumSignificantDigits: 3 } : { maximumFractionDigits: 0 });

function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, size)) / 10));
  return `${rounded(size / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

function latency(us) {
  if (us > SLOWEST_US) return `>\u202f${latency(SLOWEST_US).slice(2)}`;
  return us < 1e6 ? `≤\u202f${rounded(us / 1e3)}\u202fms` : `≤\u202f${rounded(us / 1e6)}\u202fs`;
}

/** The periods within the window, newest first. `age` is the time from a period's end to the end of the newest one. */
function periodsOf(requests) {
  const periods = [];
  for (let at = (requests?.period_ms.length ?? 0) - 1, age = 0; at >= 0 && age < WINDOW_MS; at--) {
    const period = Object.fromEntries(Object.entries(requests).map(([field, column]) => [field, column[at]]));
    const rate = (calls) => calls * 1000 / period.period_ms;
    periods.push({ ...period, age, rate, total: rate(period.reads + period.writes + period.failed) });
    age += period.period_ms;
  }
  return periods;
}

function shape(tag, attributes, ...content) {
  const made = document.createElementNS('http://www.w3.org/2000/svg', tag);
  Object.entries(attributes).forEach(([name, value]) => made.setAttribute(name, value));
  made.append(...content);
  return made;
}

/** A bar chart. `layers` returns a period's classes with their heights from 0 to 1, the tallest first. */
function chart(periods, layers, describe) {
  const bars = periods.map((period) => {
    const [x, width] = [(WINDOW_MS - period.age - period.period_ms) / 1000, period.period_ms / 1000];
    const rectangles = [['period', 1], ...layers(period)].filter(([, height]) => height > 0).map(([name, height]) => {
      // A few requests stay visible beside many.
      const percent = Math.max(4, height * 100);
      return shape('rect', { class: name, x, width, y: 100 - percent, height: percent });
    });
    return shape('g', {}, shape('title', {}, `${Math.round(period.age / 1000)} s ago: ${describe(period)}`), ...rectangles);
  });
  return shape('svg', { viewBox: `0 0 ${WINDOW_MS / 1000} 100`, preserveAspectRatio: 'none', 'aria-hidden': true }, ...bars);
}

const figure = (...content) => element('p', 'figure', ...content);
const remark = (...content) => element('p', '', ...content);

function sizeCell({ usage, engine }) {
  const { used_bytes: used, quota_bytes: quota } = usage;
  // Puts then wait for a compaction.
  const isFilledByHistory = engine === 'memory' && quota !== null && usage.size_bytes >= quota;
  const details = [
    remark(`${count(usage.keys)} ${usage.keys === 1 ? 'key' : 'keys'}`),
    element('p', isFilledByHistory ? 'failed' : '', `${bytes(usage.size_bytes)} ${engine === 'memory' ? 'with history' : `on disk (${engine})`}`),
  ];
  if (quota === null) return [figure(`${bytes(used)}, no quota`), ...details];
  const bar = element('div', used >= quota ? 'full' : used >= quota * 0.9 ? 'high' : '');
  bar.style.width = `${Math.min(100, used / quota * 100)}%`;
  return [figure(`${bytes(used)} of ${bytes(quota)}`), element('div', 'quota', bar), ...details];
}

function requestsCell(periods, top) {
  const layers = ({ reads, writes, failed, rate, total }) => [
    ['reads', reads && total / top],
    ['writes', writes && rate(writes + failed) / top],
    ['failed', rate(failed) / top],
  ];
  const describe = ({ reads, writes, failed, rate }) => `${tenths(rate(reads))} reads/s, ${tenths(rate(writes))} writes/s, ${count(failed)} failed`;
  const peak = Math.max(...periods.map(({ total }) => total));
  const failed = periods.reduce((sum, period) => sum + period.failed, 0);
  return [
    figure(`${tenths(periods[0].total)}/s`),
    chart(periods, layers, describe),
    remark(`peak ${tenths(peak)}/s, `, element('span', failed > 0 ? 'failed' : '', `${count(failed)} failed`)),
  ];
}

function latencyCell(periods, top) {
  const bucket = (us) => (us ? Math.log2(us / FASTEST_US) + 1 : 0);
  const layers = (period) => [['p99', bucket(period.p99_us) / bucket(top)], ['median', bucket(period.median_us) / bucket(top)]];
  const describe = (period) => (period.p99_us ? `p50 ${latency(period.median_us)}, p99 ${latency(period.p99_us)}` : 'no requests');
  const worst = Math.max(...periods.map((period) => period.p99_us ?? 0));
  const [{ median_us: median, p99_us: p99 }] = periods;
  return [
    p99 ? figure(element('small', '', 'p50\u00a0'), latency(median), element('small', '', ' p99\u00a0'), latency(p99)) : figure('–'),
    chart(periods, layers, describe),
    remark(worst ? `worst p99 ${latency(worst)}` : 'no requests'),
  ];
}

/** The sampled alarms, and those in the flags that every release reports at once. */
function alarmsOf({ status, fault }) {
  if (fault) return fault === 'is connecting' ? [] : ['unreachable'];
  const flagged = [status.is_corrupt && 'CORRUPT', (status.is_store_full || !status.has_room) && 'NOSPACE'];
  return [...new Set([...flagged.filter(Boolean), ...status.usage?.alarms ?? []])].sort();
}

function row({ name, fault, status, alarms, periods }, tops) {
  const { version, level, usage } = status;
  const release = version ? `dkv ${version}` : 'dkv 0.1.1 or older';
  const about = status.id ? [release, level && `level ${level}`].filter(Boolean).join(', ') : '';
  const badges = element('p', 'alarms', ...alarms.map((alarm) => element('span', '', alarm)));
  const heading = Object.assign(element('th', '', figure(name), remark(about), badges), { scope: 'row' });
  if (!usage) {
    const reason = status.id && !version ? 'This release does not report its size and load.' : '';
    return element('tr', '', heading, Object.assign(element('td', '', remark(reason)), { colSpan: 5 }));
  }
  const waiting = () => [figure('–')];
  return element(
    'tr',
    fault ? 'stale' : '',
    heading,
    element('td', 'size', ...sizeCell(status)),
    element('td', 'requests', ...periods.length > 0 ? requestsCell(periods, tops.rate) : waiting()),
    element('td', 'latency', ...periods.length > 0 ? latencyCell(periods, tops.latency) : waiting()),
    element('td', 'watchers', figure(count(usage.watchers))),
    element('td', 'leases', figure(count(usage.leases))),
  );
}

let shown = '';

function draw() {
  const all = [...members.values()].filter((member) => listed(member) !== null).map((member) => {
    const { id, version, engine, level, usage, requests } = member.status ?? {};
    const status = { id, version, engine, level, usage, requests };
    return { name: member.name, fault: Boolean(member.fault), alarms: alarmsOf(member), status };
  });
  // The logs change many times between two samples.
  const state = JSON.stringify(all);
  if (state === shown) return;
  shown = state;
  all.forEach((member) => { member.periods = periodsOf(member.status.requests); });
  const periods = all.flatMap((member) => member.periods);
  // The lower limits keep an idle cluster's bars low.
  const tops = {
    rate: Math.max(10, ...periods.map(({ total }) => total)),
    latency: Math.max(40_000, ...periods.map((period) => period.p99_us ?? 0)),
  };
  body.replaceChildren(...all.map((member) => row(member, tops)));
}

listeners.push(draw);
