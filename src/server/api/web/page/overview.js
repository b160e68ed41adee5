// The top of the page: the cluster's name, one verdict, the findings, and the tiles.

import { assess, isAbout, worst } from '/findings.js';
import { moment, plural, span } from '/format.js';
import { current, element, fill, find, isLost, leader, listed, listeners, say, stateOf } from '/page.js';

const FILE_KINDS = { certificate: 'certificate', ca: 'CA', crl: 'revocation list' };

const TAKEOVER_PHASES = {
  copying: { value: 'Copying', notes: ['Phase 1 of 3.', 'dkv serves clients once it has caught up with etcd.'] },
  following: { value: 'Following', notes: ['Phase 2 of 3.', 'etcd orders all writes.'] },
  switching: { value: 'Switching', notes: ['Phase 3 of 3.', 'dkv fences etcd and takes its last writes.'] },
  finished: { value: 'Finished', notes: ['dkv orders all writes.'] },
  aborted: { value: 'Aborted', notes: ['dkv no longer follows etcd.'] },
};

/** A tile takes its tone from the findings whose names match. */
const TOPICS = { live: /-member$|^lost-quorum$/, backups: /backup/, certificates: /certificate/, takeover: /takeover/ };

const TONES = { healthy: 'good', notice: '', warning: 'warn', degraded: 'bad', unavailable: 'bad' };

const toneOf = (levels) => TONES[worst(levels)];
const capitalized = (word) => word[0].toUpperCase() + word.slice(1);
const namesOf = (some) => some.map(({ name }) => name).join(', ');
const isSharded = () => document.body.classList.contains('sharded');

/** A suspect still counts as live, because one lost probe is enough for a suspicion. */
const isLive = (member) => ['alive', 'suspect'].includes(stateOf(member));

/** The tile for a figure that no member has reported. */
const UNREPORTED = { value: 'Unknown', notes: ['No reachable member reports this.'] };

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
  const live = all.filter(isLive);
  return { value: `${live.length} of ${all.length} live`, notes: [...notes, describeMargin(all)], isGood: live.length === all.length };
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
  return { value: longest, notes };
}

/** Each member knows the backups that it has verified as the leader. A dead member's last backup still exists. */
function backupsTile(all, reached, lead) {
  const scheduled = reached.filter(({ status }) => status.backups);
  if (scheduled.length === 0) {
    const isOff = reached.some(({ status }) => status.backups === null);
    return isOff ? { value: 'Not scheduled', notes: ['--backup-to is not set.', ...caveatsOn(reached, 'backups')] } : UNREPORTED;
  }
  const notes = [`Scheduled every ${span((lead?.status.backups ?? scheduled[0].status.backups).interval_seconds)}`, ...caveatsOn(reached, 'backups')];
  const failures = scheduled.reduce((sum, { status }) => sum + status.backups.failures, 0);
  if (failures > 0) notes.push(`Failed attempts: ${failures}`);
  const verifiers = all.filter(({ status }) => Number.isFinite(status?.backups?.age_seconds));
  if (verifiers.length === 0 && lead?.status.backups) return { value: 'None yet', notes };
  // A member that has never led may not know of the backups that exist.
  if (verifiers.length === 0) return { value: 'Unknown', notes: ['Look in the target of --backup-to.', ...notes] };
  const ages = verifiers.map(({ status, silentSince }) => status.backups.age_seconds + (silentSince ? (Date.now() - silentSince) / 1000 : 0));
  // Without a leader, no member checks whether a backup is overdue.
  return { value: `${span(Math.min(...ages))} ago`, notes, isGood: Boolean(lead) };
}

function certificatesTile(reached) {
  if (!reached.some(({ status }) => status.certificates)) return UNREPORTED;
  const caveats = caveatsOn(reached, 'certificates');
  const files = reached.flatMap(({ name, status }) => (status.certificates ?? []).map((file) => ({ ...file, name })))
    // A revocation list is often valid for a few days only.
    .filter((file) => file.kind !== 'crl' || file.expires_in_seconds < 0);
  if (files.length === 0) return { value: 'No TLS', notes: ['Traffic is not encrypted.', ...caveats] };
  const left = Math.min(...files.map((file) => file.expires_in_seconds));
  // Members report at different moments, so files that expire together would take turns as the first.
  const first = files.find((file) => file.expires_in_seconds < left + 10);
  const date = new Date(Date.now() + left * 1000).toLocaleDateString('en-GB', { dateStyle: 'medium' });
  return {
    value: left < 0 ? 'Expired' : `${span(left)} left`,
    notes: [`First expiry: ${date}`, `The ${FILE_KINDS[first.kind]} of ${first.name}`, ...caveats],
    isGood: left >= 0,
  };
}

/** Returns `null` if the cluster has never had a takeover. */
function takeoverTile(reached) {
  const knowing = reached.filter(({ status }) => status.takeover);
  const [latest] = knowing.sort((a, b) => b.status.applied - a.status.applied);
  if (!latest) return null;
  const phase = latest.status.takeover;
  return TAKEOVER_PHASES[phase] ?? { value: phase, notes: [] };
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

function drawTile(id, content, findings) {
  const tile = find(id);
  tile.hidden = !content;
  if (!content) return;
  const { value, notes, isGood } = content;
  const related = findings.filter(({ name }) => TOPICS[id]?.test(name));
  // Without a finding, a tile is green only if its figure is known to be good.
  tile.dataset.tone = related.length > 0 || isGood ? toneOf(related.map(({ severity }) => severity)) : '';
  say(tile.querySelector('.value'), value);
  fill(tile.querySelector('.notes'), notes.map((note) => element('p', '', note)));
}

/** Sets the commands in backticks apart. An odd backtick is part of a user's text, which must stay as it is. */
function withCommands(text) {
  const parts = text.split('`');
  if (parts.length % 2 === 0) return [text];
  return parts.map((part, at) => (at % 2 === 0 ? part : element('code', '', part)));
}

/** Names the source of a finding, unless that is obvious. A member that is cut off sees another cluster than the rest. */
function sourceOf(finding, reached) {
  const { reporters } = finding;
  if (reporters.length === 0) return 'noticed by this page';
  const others = reached.filter((member) => !isAbout(finding, member));
  const isShared = others.every((member) => reporters.includes(member));
  const isOwn = reporters.some((member) => isAbout(finding, member));
  return isShared || isOwn ? '' : `reported by ${namesOf(reporters)}`;
}

/** A member that is cut off takes the cluster for lost. Its remedy would harm a cluster that still serves. */
function cautionOn(finding, verdict) {
  const unavailable = finding.reporters.filter(({ status }) => status.verdict === 'unavailable');
  const isLocal = finding.severity === 'unavailable' && verdict !== 'unavailable' && unavailable.length > 0;
  return isLocal ? `This is the view of ${namesOf(unavailable)} only. Other members still serve clients.` : '';
}

/** Findings that differ only in their subjects share an item, which has the earliest start. */
function itemsOf(findings, reached) {
  const groups = Map.groupBy(findings, ({ name, severity, reason, remedy }) => JSON.stringify([name, severity, reason, remedy]));
  const distinct = (values) => [...new Set(values)].filter(Boolean);
  return [...groups.values()].map((group) => ({
    ...group.toSorted((a, b) => Date.parse(a.since) - Date.parse(b.since))[0],
    subject: distinct(group.map(({ subject }) => subject)).sort().join(', '),
    source: distinct(group.map((finding) => sourceOf(finding, reached))).join('; '),
    reporters: distinct(group.flatMap(({ reporters }) => reporters)),
  }));
}

function partsOf(finding, verdict) {
  const { name, severity, subject, source, reason, remedy, since, age_seconds: age } = finding;
  const start = element('time', '', `since ${moment(Date.parse(since))} (${span(age)})`);
  Object.assign(start, { dateTime: since, title: since });
  return [
    element('p', 'severity', capitalized(severity)),
    element('h2', '', element('b', 'name', name.replaceAll('-', ' ')), ' ', element('span', 'subject', subject)),
    element('p', 'start', element('span', 'source', source), ' ', start),
    element('p', 'reason', ...withCommands(reason)),
    element('p', 'caution', cautionOn(finding, verdict)),
    element('p', 'remedy', ...withCommands(`${remedy}.`)),
  ];
}

/** An item stays while its age counts up, so that a command in it can be selected and copied. */
function drawFindings(findings, verdict) {
  const list = find('findings');
  while (list.children.length > findings.length) list.lastChild.remove();
  findings.forEach((finding, at) => {
    const item = list.children[at] ?? list.appendChild(element('li'));
    Object.assign(item.dataset, { name: finding.name, tone: toneOf([finding.severity]) });
    fill(item, partsOf(finding, verdict));
  });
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
  const all = current();
  const reached = all.filter(({ fault }) => !fault);
  const lead = leader();
  const { verdict, findings } = assess(all, lead);
  drawFindings(itemsOf(findings, reached), verdict);
  if (isLost()) return drawVerdict('Disconnected', 'bad', 'Reconnecting…');
  if (all.length === 0) return;
  const tiles = {
    live: membersTile(all),
    uptime: uptimeTile(reached),
    backups: backupsTile(all, reached, lead),
    certificates: certificatesTile(reached),
    takeover: takeoverTile(reached),
  };
  drawName(all);
  Object.entries(tiles).forEach(([id, tile]) => drawTile(id, tile, findings));
  // A member that has yet to answer may have a finding, or be the only one that runs.
  const isConnecting = all.some((member) => stateOf(member) === 'connecting');
  if (isConnecting && (verdict === 'healthy' || reached.length === 0)) return drawVerdict('Connecting', '', 'Connecting to the members…');
  drawVerdict(capitalized(verdict), toneOf([verdict]), summary(all, reached, lead));
}

listeners.push(draw);
