// Follows the members' status from /events, for the modules that draw it. The page never changes the cluster.

/** By name: each member's last `status`, its `fault`, and the time `silentSince` from which that status is stale. */
export const members = new Map();

/** The functions that draw the page, in order. */
export const listeners = [];

/** A leader that has not heard a member for so many milliseconds says so. */
const SILENCE_MS = 1500;

/** As many hashes of a member are kept to be compared. */
const HASHES_MAX = 100;

/** A member's uptime changes every second, so a stream that is silent for this long is broken. */
const STREAM_TIMEOUT_MS = 10_000;

const CONNECTING = 'is connecting';

export const find = (id) => document.getElementById(id);

/** An element with a class, and texts or elements in it. */
export function element(tag, className, ...content) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...content);
  return made;
}

/** Changes a text only if it differs, so that nothing is announced twice. */
export function say(where, text) {
  if (where.textContent !== text) where.textContent = text;
}

/** Replaces only the children that differ, so that the others keep their tooltips and selected text. */
export function fill(parent, children) {
  if (parent.children.length !== children.length) return parent.replaceChildren(...children);
  [...parent.children].forEach((old, at) => old.isEqualNode(children[at]) || old.replaceWith(children[at]));
}

function hear({ name, status = null, fault = '' }) {
  const member = members.get(name);
  Object.assign(member, { status: status ?? member.status, fault });
  member.silentSince = status ? null : member.silentSince ?? Date.now();
  if (status?.is_hash_hidden) member.hashes.clear();
  if (status?.hash) {
    member.hashes.set(status.hash.applied, status.hash.keys);
    for (const position of member.hashes.keys()) {
      if (member.hashes.size <= HASHES_MAX) break;
      member.hashes.delete(position);
    }
  }
}

/** Who leads the latest term, if anybody can be seen to lead. */
export function leader() {
  const leaders = [...members.values()].filter((member) => !member.fault && member.status.role === 'leader');
  return leaders.sort((a, b) => b.status.term - a.status.term)[0];
}

/** The member whose view of the cluster the page shows. */
export const witness = () => leader() ?? [...members.values()].find(({ fault }) => !fault);

/** How a member's state compares with the others', at the last entry where it can be said. */
export function compare(member) {
  const others = [...members.values()].filter((other) => other !== member);
  for (const [position, hash] of [...member.hashes].reverse()) {
    const found = others.filter((other) => other.hashes.has(position));
    if (found.length > 0) {
      const different = found.filter((other) => other.hashes.get(position) !== hash);
      return { position, hash, same: found.length - different.length, different: different.length };
    }
  }
  return null;
}

/** How far a member is behind, as its leader sees it. */
export function lag(member, lead) {
  // An id from etcd has 64 bits. As a number it is rounded, and as a key it is not.
  const seen = Object.entries(lead?.status.followers ?? {}).find(([id]) => Number(id) === member.status?.id)?.[1];
  if (!seen || lead === member) return '';
  const now = performance.now();
  if (seen.heard) member.heard = now;
  if (seen.takes_snapshot) return 'receiving snapshot';
  if (now - member.heard > SILENCE_MS) return 'not responding';
  // A new leader knows nothing of a member until it answers.
  const behind = seen.matched > 0 ? lead.status.last - seen.matched : 0;
  return behind > 0 ? `${behind.toLocaleString('en')} behind` : '';
}

/** What the leader, or else any member, lists about a member: `null` if it is removed, `undefined` if that is unknown. */
export function listed(member, source = witness()?.status) {
  const { name, status } = member;
  const all = source?.members;
  // A member without a name goes by its id.
  const found = all?.find((one) => one.name === name || one.id === (status?.id ?? (one.name ? null : Number(name.replace('member ', '0x')))));
  if (found) member.wasListed = true;
  return found ?? (all && member.wasListed && source.role === 'leader' ? null : undefined);
}

/** The members that are not removed. */
export const current = () => [...members.values()].filter((member) => listed(member) !== null);

export const roleOf = (status) => (status.votes ? status.role : status.spare ? 'spare' : 'learner');

/** Combines what gossip says of a member with whether it answers this page. */
export function stateOf(member) {
  if (isLost() || member.fault === CONNECTING) return 'connecting';
  const liveness = listed(member)?.liveness;
  if (liveness === 'dead') return 'dead';
  if (member.fault) return 'unreachable';
  return liveness === 'suspect' ? 'suspect' : 'alive';
}

/** The sampled alarms, and those in the flags that every release reports at once. */
export function alarmsOf({ status, fault }) {
  if (fault) return [];
  const flagged = [status.is_corrupt && 'CORRUPT', (status.is_store_full || !status.has_room) && 'NOSPACE'];
  return [...new Set([...flagged.filter(Boolean), ...status.usage?.alarms ?? []])].sort();
}

let drawing = false;

/** Draws once for everything that is heard until the next frame. */
function draw() {
  if (drawing) return;
  drawing = true;
  requestAnimationFrame(() => {
    drawing = false;
    listeners.forEach((listener) => listener());
  });
}

let events = null;
let lastEvent = 0;

export const isLost = () => document.body.classList.contains('alone');

function lose() {
  document.body.classList.add('alone');
  members.forEach((member) => { member.silentSince ??= lastEvent; });
}

/** A member that stays keeps its last status, which is all that the page has of a dead one. */
function enrol(names) {
  const known = new Map(members);
  members.clear();
  for (const name of names) {
    const member = known.get(name) ?? { name, status: null, fault: CONNECTING, hashes: new Map(), heard: performance.now() };
    // The cluster may have been restored meanwhile, so old hashes prove nothing.
    if (isLost()) Object.assign(member, { fault: CONNECTING, hashes: new Map() });
    members.set(name, member);
  }
  document.body.classList.remove('alone');
}

/** Follows the current members. */
export function connect() {
  events?.close();
  events = new EventSource('/events');
  lastEvent = Date.now();
  for (const [kind, handle] of [['members', enrol], ['member', hear]]) {
    events.addEventListener(kind, ({ data }) => {
      lastEvent = Date.now();
      handle(JSON.parse(data));
      draw();
    });
  }
  events.addEventListener('error', lose);
}

/** A browser does not notice a server that hangs, and does not retry after an HTTP error. */
function checkStream() {
  const expectsEvents = isLost() || members.size === 0 || witness();
  if (expectsEvents && Date.now() - lastEvent > STREAM_TIMEOUT_MS) {
    lose();
    connect();
  }
}

connect();
addEventListener('resize', draw);
// Silence is no event. A hidden tab gets no frames, but its title shows the verdict.
setInterval(() => {
  checkStream();
  listeners.forEach((listener) => listener());
}, 1000);
