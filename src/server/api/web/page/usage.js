// The table of members: state, role, uptime, addresses, alarms, size and load. All members' charts have the same scales.

import { WINDOW_MS, chart } from '/chart.js';
import { bytes, clock, count, plural, rounded, span, tenths } from '/format.js';
import { alarmsOf, current, element, fill, lag, leader, listed, listeners, roleOf, stateOf, witness } from '/page.js';

/** The time axis advances as often as a member takes a sample. */
const STEP_MS = 5000;

/** The upper bounds of the first and the last bounded bucket of the latency histogram. */
const FASTEST_US = 625;
const SLOWEST_US = 10_240_000;

const body = document.querySelector('#usage tbody');

const duration = (us) => (us < 1e6 ? `${rounded(us / 1e3)}\u202fms` : `${rounded(us / 1e6)}\u202fs`);
const latency = (us) => (us > SLOWEST_US ? `>\u202f${duration(SLOWEST_US)}` : `≤\u202f${duration(us)}`);

/** The periods within the window, newest first. `age` is the time from a period's end to now. */
function periodsOf(requests, silentMs) {
  const periods = [];
  for (let at = (requests?.period_ms.length ?? 0) - 1, age = silentMs; at >= 0 && age < WINDOW_MS; at--) {
    const period = Object.fromEntries(Object.entries(requests).map(([field, column]) => [field, column[at]]));
    const rate = (calls) => calls * 1000 / period.period_ms;
    periods.push({ ...period, age, rate, total: rate(period.reads + period.writes + period.failed) });
    age += period.period_ms;
  }
  return periods;
}

const figure = (...content) => element('p', 'figure', ...content);
const remark = (...content) => element('p', '', ...content);

function sizeCell({ usage, engine }) {
  const { used_bytes: used, quota_bytes: quota } = usage;
  // Puts then wait for a compaction.
  const isFilledByHistory = engine === 'memory' && quota !== null && usage.size_bytes >= quota;
  const details = [
    remark(plural(usage.keys, 'key')),
    element('p', isFilledByHistory ? 'failed' : '', `${bytes(usage.size_bytes)} ${engine === 'memory' ? 'with history' : `on disk (${engine})`}`),
    remark(element('span', 'watchers', plural(usage.watchers, 'watcher')), ', ', element('span', 'leases', plural(usage.leases, 'lease'))),
  ];
  if (quota === null) return [figure(`${bytes(used)}, no quota`), ...details];
  const bar = element('div', used >= quota ? 'full' : used >= quota * 0.9 ? 'high' : '');
  bar.style.width = `${Math.min(100, used / quota * 100)}%`;
  return [figure(`${bytes(used)} `, element('small', '', `of ${bytes(quota)}`)), element('div', 'quota', bar), ...details];
}

function requestsCell(series, top) {
  const { periods, silentMs } = series;
  const scale = [top, top / 2].map((rate) => (rate < 1000 ? `${rate}/s` : `${rate / 1000}k/s`));
  const layers = ({ reads, writes, failed, rate, total }) => [
    ['reads', reads && total / top],
    ['writes', writes && rate(writes + failed) / top],
    ['failed', rate(failed) / top],
  ];
  const describe = ({ reads, writes, failed, rate }) => `${tenths(rate(reads))} reads/s, ${tenths(rate(writes))} writes/s, ${count(failed)} failed`;
  const peak = Math.max(0, ...periods.map(({ total }) => total));
  const failed = periods.reduce((sum, period) => sum + period.failed, 0);
  return [
    figure(periods.length > 0 && !silentMs ? `${tenths(periods[0].total)}/s` : '–'),
    chart(series, [...scale, '0'], layers, describe),
    remark(`peak ${tenths(peak)}/s, `, element('span', failed > 0 ? 'failed' : '', `${count(failed)} failed`)),
  ];
}

function latencyCell(series, slowest) {
  const { periods, silentMs } = series;
  const bucket = (us) => (us ? Math.log2(us / FASTEST_US) + 1 : 0);
  // An even number of buckets puts a bound on the middle line.
  const top = 2 * Math.ceil(bucket(slowest) / 2);
  const scale = [top, top / 2].map((number) => duration(FASTEST_US * 2 ** (number - 1)));
  const layers = (period) => [['p99', bucket(period.p99_us) / top], ['median', bucket(period.median_us) / top]];
  const describe = (period) => (period.p99_us ? `p50 ${latency(period.median_us)}, p99 ${latency(period.p99_us)}` : 'no requests');
  const worst = Math.max(0, ...periods.map((period) => period.p99_us ?? 0));
  const { median_us: median, p99_us: p99 } = (!silentMs && periods[0]) || {};
  return [
    p99 ? figure(element('small', '', 'p50\u00a0'), latency(median), element('small', '', ' p99\u00a0'), latency(p99)) : figure('–'),
    chart(series, [...scale, ''], layers, describe),
    remark(worst ? `worst p99 ${latency(worst)}` : 'no requests'),
  ];
}

function addresses(member) {
  // An older release lists no addresses. The last status of a silent member is better than none.
  const sources = [witness(), ...current()].map((one) => one?.status);
  const entry = listed(member, sources.find((status) => status?.members?.[0]?.peer_urls));
  const kinds = [['client', entry?.client_urls], ['peer', entry?.peer_urls]].filter(([, urls]) => urls?.length > 0);
  const lines = kinds.flatMap(([kind, urls]) => [element('dt', '', kind), ...urls.map((url) => element('dd', kind, url))]);
  return element('dl', 'addresses', ...lines);
}

function heading(member) {
  const { name, status, silentSince } = member;
  const state = stateOf(member);
  const badge = element('span', 'condition', state);
  badge.dataset.tone = { alive: 'good', suspect: 'warn', connecting: '' }[state] ?? 'bad';
  const lines = [remark(badge)];
  if (status && silentSince) {
    lines.push(remark(`last seen at ${clock(silentSince)}`));
  } else if (status) {
    lines[0].append(element('span', member === leader() ? 'leads' : '', roleOf(status)));
    const uptime = Number.isFinite(status.uptime_seconds) && `up ${span(status.uptime_seconds)}`;
    lines.push(remark([uptime, lag(member, leader())].filter(Boolean).join(', ')));
  }
  if (status) lines.push(remark(`dkv ${status.version ?? '0.1.1 or older'}${status.level ? `, level ${status.level}` : ''}`));
  const region = listed(member)?.region;
  if (region) lines.push(remark(`region ${region}`));
  return [figure(name), ...lines, addresses(member), element('p', 'alarms', ...alarmsOf(member).map((alarm) => element('span', '', alarm)))];
}

function row({ status, silentSince }, series, tops) {
  const made = element('tr', silentSince ? 'stale' : '', Object.assign(element('th'), { scope: 'row' }));
  if (status?.usage) {
    made.append(
      element('td', 'size', ...sizeCell(status)),
      element('td', 'requests', ...requestsCell(series, tops.rate)),
      element('td', 'latency', ...latencyCell(series, tops.latency)),
    );
  } else {
    const reason = status && !status.version ? 'This release does not report its size and load.' : 'No figures since this page was opened.';
    made.append(Object.assign(element('td', '', remark(reason)), { colSpan: 3 }));
  }
  return made;
}

/** The next round number whose half is round too. */
function roundUp(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return power * [1, 2, 4, 6, 8, 10].find((factor) => factor * power >= number);
}

/** The first cell stays, so that an address in it can be selected and copied. */
function updateRow(old, made) {
  const figuresOf = ({ cells }) => [...cells].slice(1);
  old.className = made.className;
  figuresOf(old).forEach((cell) => cell.remove());
  old.append(...figuresOf(made));
}

function drawRows(all, now) {
  const series = all.map(({ status, silentSince }) => {
    // The samples of a silent member move into the past.
    const silentMs = silentSince ? Math.max(1, now - silentSince) : 0;
    return { now, silentMs, periods: periodsOf(status?.requests, silentMs) };
  });
  const periods = series.flatMap((one) => one.periods);
  // The lower limits keep an idle cluster's bars low.
  const tops = {
    rate: roundUp(Math.max(10, ...periods.map(({ total }) => total))),
    latency: Math.max(40_000, ...periods.map((period) => period.p99_us ?? 0)),
  };
  const rows = all.map((member, at) => row(member, series[at], tops));
  if (body.rows.length !== rows.length) return body.replaceChildren(...rows);
  rows.forEach((made, at) => updateRow(body.rows[at], made));
}

let shown = '';

function draw() {
  const all = current();
  const now = Math.floor(Date.now() / STEP_MS) * STEP_MS;
  // A status changes many times between two samples.
  const state = JSON.stringify([now, all.map(({ name, status, silentSince }) => [name, silentSince, status?.usage, status?.requests])]);
  if (state !== shown) drawRows(all, now);
  shown = state;
  all.forEach((member, at) => fill(body.rows[at].cells[0], heading(member)));
}

listeners.push(draw);
