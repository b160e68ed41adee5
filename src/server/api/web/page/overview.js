// The top of the page: the cluster's name, one verdict, the list of problems, and four tiles.

import { plural, span } from '/format.js';
import { alarmsOf, compare, current, element, fill, find, isLost, leader, listed, listeners, say, stateOf } from '/page.js';

/** A member's log warns of a certificate from the same time on. */
const EXPIRY_WARNING_SECONDS = 30 * 86_400;

const ALARMS = {
  CORRUPT: 'has data that differs from the majority’s',
  NOSPACE: 'has a replica without space',
  SNAPSHOT: 'cannot read or receive snapshots',
  STALLED: 'has a stalled thread',
};

const FILE_KINDS = { certificate: 'certificate', ca: 'CA', crl: 'revocation list' };

const warning = (text) => ({ tone: 'warn', text });
export const failure = (text) => ({ tone: 'bad', text });
export const outage = (text) => ({ tone: 'bad', text, isOutage: true });

/** Functions that return further problems. */
export const checks = [];

const toneOf = (problems) => ['bad', 'warn'].find((tone) => problems.some((problem) => problem.tone === tone)) ?? 'good';
const namesOf = (some) => some.map(({ name }) => name).join(', ');
const isSharded = () => document.body.classList.contains('sharded');

/** A suspect still counts as live, because one lost probe is enough for a suspicion. */
const isLive = (member) => ['alive', 'suspect'].includes(stateOf(member));

/** The tile for a figure that no member has reported. */
const UNREPORTED = { value: 'Unknown', tone: '', notes: ['No reachable member reports this.'] };

/** A note on the members whose release lacks a field. */
function caveatsOn(reached, field) {
  const older = reached.filter(({ status }) => !(field in status));
  return older.length > 0 ? [`Not reported by ${namesOf(older)}`] : [];
}

function describeMargin(all) {
  const voters = all.filter((member) => listed(member)?.votes ?? member.status?.votes ?? true);
  const quorum = Math.floor(voters.length / 2) + 1;
  const margin = voters.filter(isLive).length - quorum;
  const subject = isSharded() ? 'The meta group' : 'The cluster';
  if (margin < 0) return `${subject} needs ${plural(quorum, 'voter')}.`;
  return `${subject} tolerates ${margin > 0 ? plural(margin, 'failure') : 'no failure'}.`;
}

function membersTile(all) {
  const having = (state) => all.filter((member) => stateOf(member) === state);
  const absent = ['dead', 'unreachable', 'connecting'].filter((state) => having(state).length > 0);
  const notes = absent.map((state) => `${having(state).length} ${state}: ${namesOf(having(state))}`);
  const problems = [...having('dead'), ...having('unreachable')].map(({ name, fault }) => failure(`${name} ${fault || 'runs, but its peers cannot reach it'}`));
  problems.push(...having('suspect').map(({ name }) => warning(`${name} has missed a probe of its peers`)));
  return { value: `${all.filter(isLive).length} of ${all.length} live`, notes: [...notes, describeMargin(all)], problems };
}

function uptimeTile(reached) {
  const uptime = ({ status }) => status.uptime_seconds;
  const sorted = reached.filter((member) => Number.isFinite(uptime(member))).sort((a, b) => uptime(b) - uptime(a));
  if (sorted.length === 0) return UNREPORTED;
  const youngest = sorted.at(-1);
  const longest = span(uptime(sorted[0]));
  // Members that start together would take turns as the youngest.
  const hasRestarted = uptime(sorted[0]) - uptime(youngest) > 10;
  const notes = ['Measured on the longest-running member.', ...caveatsOn(reached, 'uptime_seconds')];
  if (hasRestarted) notes.push(`${youngest.name} started ${span(uptime(youngest))} ago.`);
  return { value: longest, tone: '', notes };
}

/** Each member knows the backups that it has verified as the leader. A dead member's last backup still exists. */
function backupsTile(all, reached, lead) {
  const scheduled = reached.filter(({ status }) => status.backups);
  if (scheduled.length === 0) {
    const isOff = reached.some(({ status }) => status.backups === null);
    return isOff ? { value: 'Not scheduled', tone: '', notes: ['--backup-to is not set.', ...caveatsOn(reached, 'backups')] } : UNREPORTED;
  }
  const problems = scheduled.filter(({ status }) => status.backups.problem).map(({ name, status }) => failure(`${name}: ${status.backups.problem}`));
  if (lead?.status.backups === null) problems.push(failure(`${lead.name} leads without --backup-to, so no backups are taken`));
  const notes = [`Scheduled every ${span((lead?.status.backups ?? scheduled[0].status.backups).interval_seconds)}`, ...caveatsOn(reached, 'backups')];
  const failures = scheduled.reduce((sum, { status }) => sum + status.backups.failures, 0);
  if (failures > 0) notes.push(`Failed attempts: ${failures}`);
  const verifiers = all.filter(({ status }) => Number.isFinite(status?.backups?.age_seconds));
  if (verifiers.length === 0) return { value: 'None yet', tone: problems.length > 0 ? 'bad' : '', notes, problems };
  const ages = verifiers.map(({ status, silentSince }) => status.backups.age_seconds + (silentSince ? (Date.now() - silentSince) / 1000 : 0));
  // Without a leader, no member checks whether a backup is overdue.
  return { value: `${span(Math.min(...ages))} ago`, tone: lead || problems.length > 0 ? toneOf(problems) : '', notes, problems };
}

function expiryProblem({ name, file, kind, expires_in_seconds: left }) {
  const subject = `${name}: the ${FILE_KINDS[kind]} in ${file}`;
  return left < 0 ? failure(`${subject} expired ${span(-left)} ago`) : warning(`${subject} expires in ${span(left)}`);
}

function certificatesTile(reached) {
  if (!reached.some(({ status }) => status.certificates)) return UNREPORTED;
  const caveats = caveatsOn(reached, 'certificates');
  const files = reached.flatMap(({ name, status }) => (status.certificates ?? []).map((file) => ({ ...file, name })))
    // A revocation list is often valid for a few days only.
    .filter((file) => file.kind !== 'crl' || file.expires_in_seconds < 0);
  if (files.length === 0) return { value: 'No TLS', tone: '', notes: ['Traffic is not encrypted.', ...caveats] };
  const left = Math.min(...files.map((file) => file.expires_in_seconds));
  // Members report at different moments, so files that expire together would take turns as the first.
  const first = files.find((file) => file.expires_in_seconds < left + 10);
  const date = new Date(Date.now() + left * 1000).toLocaleDateString('en-GB', { dateStyle: 'medium' });
  return {
    value: left < 0 ? 'Expired' : `${span(left)} left`,
    notes: [`First expiry: ${date}`, `The ${FILE_KINDS[first.kind]} of ${first.name}`, ...caveats],
    problems: files.filter((file) => file.expires_in_seconds < EXPIRY_WARNING_SECONDS).map(expiryProblem),
  };
}

function storeProblems(member) {
  const { name, status } = member;
  const causes = [status.is_store_full && 'has reached its quota and refuses puts', !status.has_room && 'has a full disk'].filter(Boolean);
  const texts = alarmsOf(member).flatMap((alarm) => (alarm === 'NOSPACE' && causes.length > 0 ? causes : ALARMS[alarm] ?? `has the alarm ${alarm}`));
  if (compare(member)?.different > 0) texts.push('has a hash that differs from a peer’s');
  if (texts.length > 0) return texts.map((text) => failure(`${name} ${text}`));
  const share = status.usage?.quota_bytes ? status.usage.used_bytes / status.usage.quota_bytes : 0;
  return share >= 0.9 ? [warning(`${name} has used ${Math.floor(share * 100)}% of its quota`)] : [];
}

function summary(all, reached, lead) {
  const applied = Math.max(...reached.map((member) => member.status.applied));
  const hashes = new Set(all.map((member) => (member.fault ? '' : member.hashes.get(applied) ?? '')));
  const equal = hashes.size === 1 && !hashes.has('') && reached.every((member) => member.status.applied === applied);
  const together = reached.filter((member) => lead && member.status.leader === lead.status.id).length;
  const agreement = equal ? `All ${all.length} members have the same state.` : `${together} of ${all.length} members agree on a leader.`;
  const text = lead ? `${lead.name} is the leader (term ${lead.status.term}). ${all.length > 1 ? agreement : 'It is the only member.'}` : agreement;
  return isSharded() ? `Meta group: ${text}` : text;
}

function drawTile(id, { value, notes, problems = [], tone = toneOf(problems) }) {
  const tile = find(id);
  tile.dataset.tone = tone;
  say(tile.querySelector('.value'), value);
  fill(tile.querySelector('.notes'), notes.map((note) => element('p', '', note)));
}

function drawName(all) {
  // During a rolling restart, only some members may have the flag.
  const reported = (field) => all.map(({ status }) => status?.[field]).find(Boolean);
  const name = reported('cluster_name');
  const id = reported('cluster');
  say(find('name'), name ?? (id ? `Cluster ${id}` : 'Cluster'));
  say(find('identity'), name ? `dkv cluster ${id}` : '');
}

/** The title repeats the verdict, for a row of tabs with several clusters. */
function drawVerdict(verdict, tone, text) {
  find('verdict').dataset.tone = tone;
  say(find('verdict'), verdict);
  say(find('summary'), text);
  say(document.querySelector('title'), `${verdict} · ${find('name').textContent} · dkv`);
}

function draw() {
  if (isLost()) return drawVerdict('Disconnected', 'bad', 'Lost the connection to the server, so the figures below are old. Reconnecting…');
  const all = current();
  if (all.length === 0) return;
  const reached = all.filter(({ fault }) => !fault);
  const lead = leader();
  const isConnecting = all.some((member) => stateOf(member) === 'connecting');
  const tiles = { live: membersTile(all), uptime: uptimeTile(reached), backups: backupsTile(all, reached, lead), certificates: certificatesTile(reached) };
  const problems = [
    ...Object.values(tiles).flatMap((tile) => tile.problems ?? []),
    ...reached.flatMap(storeProblems),
    ...checks.flatMap((check) => check()),
  ];
  // The leader may be among those that have yet to answer.
  if (!lead && !isConnecting) problems.unshift(isSharded() ? failure('the meta group has no leader: the groups cannot change') : outage('no leader: writes are blocked'));
  const rank = ({ isOutage, tone }) => (isOutage ? 0 : tone === 'bad' ? 1 : 2);
  problems.sort((a, b) => rank(a) - rank(b));
  drawName(all);
  Object.entries(tiles).forEach(([id, tile]) => drawTile(id, tile));
  fill(find('faults'), problems.map(({ tone, text }) => element('li', tone, text)));
  if (isConnecting && problems.length === 0) return drawVerdict('Connecting', '', 'Connecting to the members…');
  const tone = toneOf(problems);
  const verdict = problems[0]?.isOutage ? 'Unavailable' : { good: 'Healthy', warn: 'Warning', bad: 'Degraded' }[tone];
  drawVerdict(verdict, tone, summary(all, reached, lead));
}

listeners.push(draw);
