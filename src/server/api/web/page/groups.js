// Adds the data groups of a sharded cluster to the status page. The rest of the page shows the meta group.

import { element, find } from '/page.js';

const PERIOD_MS = 1000;
const TIMEOUT_MS = 30_000;

const HEADINGS = ['group', 'slots', 'replicas', 'term', 'revision', 'keys', 'MiB', 'locks'];

const heading = element('tr', '', ...HEADINGS.map((text) => element('th', '', text)));
const rows = element('tbody');
const changes = element('p', 'changes');
const table = element('table', '', element('thead', '', heading), rows);
const section = element('section', '', element('h2', '', 'Data groups'), element('div', 'scroll', table), changes);
section.id = 'groups';
find('logs').querySelector('summary').textContent = 'Raft logs of the meta group';
find('usage').after(section);
document.body.classList.add('sharded');

/** The class and the remark of a replica. */
function condition(replica, leader) {
  const { state } = replica;
  if (replica.is_leaving) return ['', 'leaving'];
  if (!state) return ['bad', 'down'];
  if (state.lacks_space) return ['bad', 'no space'];
  if (state.problems.length > 0) return ['bad', state.problems.join('; ')];
  if (replica === leader) return ['leads', 'leader'];
  return ['', state.is_voter ? '' : 'learner'];
}

function leaderOf(group) {
  const leaders = group?.replicas.filter(({ state }) => state?.is_leader) ?? [];
  return leaders.sort((a, b) => b.state.term - a.state.term)[0];
}

function row(group) {
  const leader = leaderOf(group);
  const replicas = group.replicas.map((replica) => {
    const [kind, remark] = condition(replica, leader);
    return element('span', `replica ${kind}`, `${replica.name || replica.member_id}${remark && ` (${remark})`}`);
  });
  const cells = [
    element('td', '', `${group.group}${group.is_retiring ? ' (being removed)' : ''}`),
    element('td', '', group.slots),
    element('td', '', ...replicas),
  ];
  if (leader) {
    const { term, revision, keys, size_bytes: bytes, locks } = leader.state;
    const figures = [term, revision, keys, Math.round(bytes / 2 ** 20 * 10) / 10, locks];
    cells.push(...figures.map((figure) => element('td', '', figure.toLocaleString('en'))));
  } else {
    cells.push(Object.assign(element('td', 'bad', 'no leader: its slots are unavailable'), { colSpan: 5 }));
  }
  return element('tr', '', ...cells);
}

function describeMoves({ groups, moves }) {
  if (moves.length === 0) return '';
  const [{ slots, from, to, is_switched: isSwitched, waits_for: waitsFor }] = moves;
  const copied = leaderOf(groups.find(({ group }) => group === to))?.state.received_keys ?? 0;
  const progress = isSwitched ? 'deleting the old copy' : `${copied.toLocaleString('en')} keys copied`;
  const step = waitsFor ? `waiting for ${waitsFor}` : progress;
  const queue = moves.length > 1 ? ` Moves that follow: ${moves.length - 1}.` : '';
  return `Moving slots ${slots} from group ${from} to group ${to}: ${step}.${queue}`;
}

let shown = '';

async function poll() {
  try {
    const response = await fetch('/shards', { signal: AbortSignal.timeout(TIMEOUT_MS) });
    const text = await response.text();
    if (!response.ok) {
      changes.textContent = `Cannot list the data groups: ${text}`;
    } else if (text !== shown) {
      const report = JSON.parse(text);
      rows.replaceChildren(...report.groups.map(row));
      changes.textContent = describeMoves(report);
    }
    shown = text;
  } catch {
    // A finding already says that the connection is lost.
  }
  setTimeout(poll, PERIOD_MS);
}

poll();
