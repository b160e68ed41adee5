// Merges the members' findings and verdicts. The members decide what is wrong. The page adds only what they cannot know.

import { plural } from '/format.js';
import { compare, isLost, listed, stateOf } from '/page.js';

/** The severities of findings and the verdicts, from the best to the worst. */
const LEVELS = ['healthy', 'notice', 'warning', 'degraded', 'unavailable'];

/** A level of a later release must not pass for healthy. */
const rank = (level) => LEVELS.indexOf(LEVELS.includes(level) ? level : 'degraded');

export const worst = (levels) => LEVELS[Math.max(0, ...levels.map(rank))];

const keyOf = ({ name, subject }) => `${name} ${subject}`;

/** A member without a name already goes by "member" and its id. */
const subjectOf = (member) => (listed(member)?.name === '' ? member.name : `member ${member.name}`);

export const isAbout = ({ subject }, member) => subject === subjectOf(member) || subject.startsWith(`${subjectOf(member)} (`);

const LOST_CONNECTION = {
  name: 'lost-connection',
  severity: 'unavailable',
  subject: 'this page',
  reason: 'the server of this page does not answer, so everything below is old',
  remedy: 'The page keeps trying. Open the address of another member, or run `dkv status --cluster`',
};

function silence(member) {
  return {
    name: 'silent-member',
    // No quorum counts a learner.
    severity: listed(member)?.votes === false ? 'warning' : 'degraded',
    subject: subjectOf(member),
    reason: `it ${member.fault}`,
    remedy: 'Start the member, or check that the server of this page can reach it. `dkv doctor` may show the cause',
  };
}

function divergence(member) {
  const { different, position } = compare(member);
  return {
    name: 'replicas-differ',
    severity: 'degraded',
    subject: 'the cluster',
    reason: `the hash of ${member.name} differs from that of ${plural(different, 'peer')} at applied index ${position}`,
    remedy: 'Replace the member that has the alarm CORRUPT. Without that alarm, stop writing, back up each member, and report a bug',
  };
}

/** The member that disagrees with the most peers, unless an alarm already names one. */
function outliers(reached) {
  if (reached.some(({ status }) => status.is_corrupt)) return [];
  const differences = (member) => compare(member)?.different ?? 0;
  const different = reached.filter((member) => differences(member) > 0);
  return different.sort((a, b) => differences(b) - differences(a)).slice(0, 1);
}

/** What can be said of a member of release 0.1.3 or older, which reports a few flags and no findings. */
function findingsOfOlder(member) {
  const { status } = member;
  const rows = [
    [status.leader === null, 'lost-quorum', 'unavailable', 'it knows no leader'],
    [!status.has_room, 'full-disk', 'degraded', 'its disk is full'],
    [status.is_store_full, 'full-store', 'unavailable', 'its store has reached the quota'],
    [status.is_corrupt, 'replicas-differ', 'unavailable', 'it has the alarm CORRUPT'],
    [true, 'version-mismatch', 'warning', 'it runs an older release that reports no findings, so its health is unknown'],
  ];
  const remedy = 'Run `dkv doctor`, which also checks older releases';
  return rows.filter(([holds]) => holds).map(([, name, severity, reason]) => ({ name, severity, subject: subjectOf(member), reason, remedy }));
}

const verdictOf = (member) => member.status.verdict ?? worst(findingsOfOlder(member).map(({ severity }) => severity));

/** One finding for each name and subject, with the earliest start, the highest severity, and its `reporters`. */
function merge(reporters) {
  const merged = new Map();
  for (const member of reporters) {
    const counts = new Map();
    for (const finding of member.status.findings) {
      // One member's findings stay apart: two of its certificates may expire, or two unnamed quotas may refuse.
      const count = counts.get(keyOf(finding)) ?? 0;
      counts.set(keyOf(finding), count + 1);
      const key = `${count} ${keyOf(finding)}`;
      const known = merged.get(key) ?? { ...finding, reporters: [] };
      const { since, age_seconds } = Date.parse(finding.since) < Date.parse(known.since) ? finding : known;
      const severest = rank(finding.severity) > rank(known.severity) ? finding : known;
      merged.set(key, { ...severest, since, age_seconds, reporters: [...known.reporters, member] });
    }
  }
  return [...merged.values()];
}

/** When the page first noticed each of its own findings. */
let starts = new Map();

function withStarts(findings) {
  const now = Date.now();
  starts = new Map(findings.map(keyOf).map((key) => [key, starts.get(key) ?? now]));
  return findings.map((finding) => {
    const start = starts.get(keyOf(finding));
    return { ...finding, since: new Date(start).toISOString(), age_seconds: Math.max(0, now - start) / 1000, reporters: [] };
  });
}

/** Whether a finding says why a member does not answer. A lost quorum names the missing voters in its reason. */
function explains(finding, member) {
  const { name, severity, reason } = finding;
  if (name === 'lost-quorum' && reason.includes(`${subjectOf(member)} (`)) return true;
  return isAbout(finding, member) && (name === 'silent-member' || rank(severity) >= rank('degraded'));
}

function ownFindings(all, reached, reported) {
  const isExplained = (member) => reported.some((finding) => explains(finding, member));
  const silent = all.filter((member) => member.fault && stateOf(member) !== 'connecting' && !isExplained(member));
  const older = reached.filter(({ status }) => !status.findings);
  return [...silent.map(silence), ...outliers(reached).map(divergence), ...older.flatMap(findingsOfOlder)];
}

function overallVerdict(reached, own) {
  const level = worst([...reached.map(verdictOf), ...own.map(({ severity }) => severity)]);
  if (reached.length > 0 && level !== 'unavailable') return level;
  // A member that is cut off is unavailable, but clients can use the others.
  const someServe = reached.some((member) => member.status.votes && verdictOf(member) !== 'unavailable');
  return someServe ? 'degraded' : 'unavailable';
}

/** The `verdict` of these members, and their `findings`, the most severe first. */
export function assess(all, lead) {
  const reached = all.filter(({ fault }) => !fault);
  const reporters = reached.filter(({ status }) => status.findings);
  // The leader knows the most, so its words win among equal severities.
  const reported = merge(reporters.toSorted((a, b) => (b === lead) - (a === lead)));
  const own = ownFindings(all, reached, reported);
  const lost = isLost() ? [LOST_CONNECTION] : [];
  const findings = [...reported, ...withStarts([...lost, ...own])];
  const isAboutPage = ({ name }) => name === LOST_CONNECTION.name;
  findings.sort((a, b) => isAboutPage(b) - isAboutPage(a) || rank(b.severity) - rank(a.severity));
  return { verdict: overallVerdict(reached, own), findings };
}
