// Renders the members' status from /events. The page never changes the cluster.

/** Of each member its name, what was last heard of it, and the elements that show it. */
export const members = new Map();

/** Called whenever the members were drawn. */
export const listeners = [];

/** A leader that has not heard a member for so many milliseconds says so. */
const SILENCE_MS = 1500;

/** As many hashes of a member are kept to be compared. */
const HASHES_MAX = 100;

/** Longer names get a wider column and a smaller font. */
const SHORT_NAME_MAX = 10;

/** Terms that follow each other have very different colours. */
const HUES = [350, 255, 155, 310, 75, 200];

const find = (id) => document.getElementById(id);
const calm = matchMedia('(prefers-reduced-motion: reduce)');

/** An element with a class, and texts or elements in it. */
export function element(tag, className, ...content) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...content);
  return made;
}

/** Changes a text only if it differs, so that nothing is announced twice. */
function say(where, text) {
  if (where.textContent !== text) where.textContent = text;
}

function show(name) {
  const figure = (title) => {
    const value = element('dd', '', '–');
    figures.append(element('div', '', element('dt', '', title), value));
    return value;
  };
  const figures = element('dl', 'figures');
  const member = {
    name,
    status: null,
    fault: 'is connecting',
    hashes: new Map(),
    heard: performance.now(),
    cells: new Map(),
    role: element('p', 'role'),
    region: element('p', 'region'),
    liveness: element('p', 'liveness'),
    lag: element('p', 'lag'),
    entries: element('div', 'entries'),
    last: figure('last'),
    committed: figure('committed'),
    applied: figure('applied'),
    state: element('p', 'state'),
  };
  figures.append(member.state);
  member.about = element('div', 'about', element('h2', '', name), member.role, member.region, member.liveness, member.lag);
  member.row = element('li', 'member', member.about, member.entries, figures);
  member.entries.setAttribute('role', 'img');
  find('members').append(member.row);
  members.set(name, member);
}

function hear({ name, status = null, fault = '' }) {
  const member = members.get(name);
  Object.assign(member, { status: status ?? member.status, fault });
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

/** How a member's state compares with the others', at the last entry where it can be said. */
function compare(member) {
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
function lag(member, lead) {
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
export function listed(member) {
  const { name, status } = member;
  const witness = leader() ?? [...members.values()].find(({ fault }) => !fault);
  const all = witness?.status.members;
  const found = all?.find((one) => one.name === name || one.id === status?.id);
  if (found) member.wasListed = true;
  return found ?? (all && member.wasListed && witness.status.role === 'leader' ? null : undefined);
}

const ROLES = { leader: 'leader', follower: 'follower', candidate: 'candidate', 'pre-candidate': 'pre-candidate' };

function drawMember(member, lead) {
  const { status, fault } = member;
  const leads = !fault && status.role === 'leader';
  member.row.classList.toggle('leader', leads && member === lead);
  member.row.classList.toggle('fault', Boolean(fault));
  const entry = listed(member);
  const liveness = entry === null ? 'removed' : entry?.liveness ?? 'unknown';
  say(member.region, entry?.region ? `region ${entry.region}` : '');
  say(member.liveness, liveness);
  member.liveness.dataset.liveness = liveness;
  say(member.lag, lag(member, lead));
  if (!status) return say(member.role, fault ? 'unreachable' : '');
  const role = status.votes ? ROLES[status.role] : status.spare ? 'spare' : 'learner';
  say(member.role, fault ? 'unreachable' : `${role}, term ${status.term}`);
  for (const [field, value] of [['last', status.last], ['committed', status.commit], ['applied', status.applied]]) {
    say(member[field], value.toLocaleString('en'));
  }
  const compared = compare(member);
  const different = (compared?.different ?? 0) > 0;
  member.state.classList.toggle('same', Boolean(compared) && !different);
  member.state.classList.toggle('different', different);
  const hash = (compared?.hash ?? status.hash?.keys)?.toString(16).padStart(8, '0') ?? '';
  const verdict = status.is_hash_hidden ? 'hidden by authentication'
    : !compared ? (status.is_too_large_to_hash ? 'too large to compare' : 'not compared yet')
    : different ? `hash mismatch at index ${compared.position}`
      : `matches ${compared.same} ${compared.same === 1 ? 'peer' : 'peers'} at ${compared.position}`;
  say(member.state, `${hash} ${verdict}`.trim());
}

/** The positions that are shown: as many as there is room for, up to the end of the longest log. */
const shown = { from: 1, to: 0 };

function moveWindow() {
  const track = [...members.values()][0].entries;
  const style = getComputedStyle(track);
  const pitch = parseFloat(style.gridAutoColumns) + parseFloat(style.columnGap);
  const room = Math.max(1, Math.min(32, Math.floor((track.clientWidth + parseFloat(style.columnGap)) / pitch)));
  const last = Math.max(...[...members.values()].map((member) => member.status?.last ?? 0));
  const from = Math.max(1, last - room + 1);
  const moved = shown.to === 0 ? 0 : from - shown.from;
  Object.assign(shown, { from, to: last });
  const ruler = element('div');
  for (let position = from; position <= last; position++) {
    const mark = element('span', '', position % 5 === 0 || position === 1 ? String(position) : '');
    ruler.append(mark);
  }
  find('ruler').replaceChildren(ruler);
  // A few steps are shown as such.
  return moved > 0 && moved < 5 ? moved * pitch : 0;
}

function drawEntries(member, lead, slide) {
  const { status, entries, cells } = member;
  if (!status) return;
  const first = status.last - status.terms.length + 1;
  for (const [position, cell] of cells) {
    if (position < shown.from || position > status.last) {
      cell.remove();
      cells.delete(position);
    }
  }
  const added = [];
  for (let position = shown.from; position <= status.last; position++) {
    let cell = cells.get(position);
    const term = position < first ? '' : String(status.terms[position - first]);
    if (!cell || cell.textContent !== term) {
      const made = element('span', 'entry', term);
      made.style.setProperty('--hue', HUES[Number(term) % HUES.length]);
      cell ? cell.replaceWith(made) : entries.append(made);
      cells.set(position, made);
      added.push(made);
      cell = made;
    }
    cell.style.gridColumn = position - shown.from + 1;
    cell.classList.toggle('committed', position <= status.commit);
    cell.classList.toggle('old', term === '');
  }
  entries.ariaLabel = `Log up to entry ${status.last}, committed up to ${status.commit}`;
  if (calm.matches || document.hidden) return;
  const glide = { duration: 500, easing: 'cubic-bezier(.2, .8, .3, 1)' };
  if (slide > 0) entries.animate([{ transform: `translateX(${slide}px)`, zIndex: 1 }, { transform: 'none', zIndex: 1 }], glide);
  if (added.length > 8) return;
  // Entries come from the leader, and are seen to.
  const way = lead && lead !== member && !member.fault ? lead.entries.offsetTop + lead.row.offsetTop - entries.offsetTop - member.row.offsetTop : 0;
  for (const cell of added) {
    const start = way ? `translateY(${way}px)` : 'scale(.2)';
    cell.animate([{ transform: start, zIndex: 1 }, { transform: 'none', zIndex: 1 }], glide);
  }
}

/** Only the leader knows the state and the lag of the links to other clusters. */
function drawLinks(lead) {
  const links = (lead ?? [...members.values()].find(({ fault }) => !fault))?.status.links ?? [];
  const rows = links.map((link) => {
    const lag = link.lag_ms === null ? '–' : `${link.lag_ms.toLocaleString('en')} ms`;
    const counts = [link.merged, link.conflicts, link.overwritten].map((count) => count.toLocaleString('en'));
    const cells = [link.name, link.prefix, link.state, lag, ...counts].map((text) => element('td', '', text));
    return element('tr', link.problem ? 'bad' : '', ...cells);
  });
  const body = find('links').querySelector('tbody');
  if (body.textContent !== rows.map((row) => row.textContent).join('')) body.replaceChildren(...rows);
  find('links').hidden = links.length === 0;
}

/** A number of seconds, rounded down to a unit that suits it. */
function span(seconds) {
  const [size, unit] = [[86400, 'd'], [3600, 'h'], [60, 'min']].find(([least]) => seconds >= 2 * least) ?? [1, 's'];
  return `${Math.floor(seconds / size)} ${unit}`;
}

/** Each member knows the backups that it has verified as the leader. */
function drawBackups() {
  const all = [...members.values()].filter(({ fault }) => !fault).map(({ status }) => status.backups).filter(Boolean);
  const ages = all.map((backups) => backups.age_seconds).filter((age) => age !== null);
  const failures = all.reduce((sum, backups) => sum + backups.failures, 0);
  const latest = ages.length > 0 ? `The latest backup is ${span(Math.min(...ages))} old.` : 'No backup has been verified yet.';
  say(find('backups'), failures > 0 ? `${latest} Failed attempts: ${failures}.` : latest);
  find('backups').hidden = all.length === 0;
}

function drawSummary(lead) {
  const all = [...members.values()].filter((member) => listed(member) !== null);
  const isSharded = document.body.classList.contains('sharded');
  const reached = all.filter((member) => !member.fault);
  const faults = all.filter((member) => member.fault && member.fault !== 'is connecting').map((member) => `${member.name} ${member.fault}`);
  reached.filter((member) => member.status.is_store_full).forEach((member) => faults.push(`${member.name} has reached its quota and refuses puts`));
  reached.filter((member) => !member.status.has_room).forEach((member) => faults.push(`${member.name} has a full disk`));
  reached.filter((member) => member.status.is_corrupt).forEach((member) => faults.push(`${member.name} has data that differs from the majority’s`));
  lead?.status.links?.filter((link) => link.problem).forEach((link) => faults.push(`link ${link.name} for ${link.prefix} is ${link.state}: ${link.problem}`));
  reached.filter((member) => member.status.backups?.problem).forEach((member) => faults.push(`${member.name}: ${member.status.backups.problem}`));
  if (lead?.status.backups === null && reached.some((member) => member.status.backups)) faults.push(`${lead.name} leads without --backup-to, so no backups are taken`);
  if (!lead && reached.length > 0) faults.unshift(isSharded ? 'the meta group has no leader: the groups cannot change' : 'no leader: writes are blocked');
  const list = find('faults');
  if (list.textContent !== faults.join('')) list.replaceChildren(...faults.map((fault) => element('li', '', fault)));

  const applied = Math.max(...reached.map((member) => member.status.applied));
  const hashes = new Set(all.map((member) => (member.fault ? '' : member.hashes.get(applied) ?? '')));
  const equal = hashes.size === 1 && !hashes.has('') && reached.every((member) => member.status.applied === applied);
  const together = reached.filter((member) => lead && member.status.leader === lead.status.id).length;
  const agreement = equal ? `All ${all.length} members have the same state.` : `${together} of ${all.length} members agree on a leader.`;
  const summary = lead ? `${lead.name} is the leader in term ${lead.status.term}. ${all.length > 1 ? agreement : 'It is the only member.'}` : agreement;
  say(find('summary'), isSharded ? `Meta group: ${summary}` : summary);
}

let drawing = false;

/** Draws once for everything that is heard until the next frame. */
function draw() {
  if (drawing || members.size === 0) return;
  drawing = true;
  requestAnimationFrame(() => {
    drawing = false;
    const lead = leader();
    const slide = moveWindow();
    members.forEach((member) => {
      drawMember(member, lead);
      drawEntries(member, lead, slide);
    });
    drawLinks(lead);
    drawBackups();
    drawSummary(lead);
    listeners.forEach((listener) => listener());
  });
}

let events = null;

/** Follows the current members. */
export function connect() {
  events?.close();
  events = new EventSource('/events');
  events.addEventListener('members', ({ data }) => {
    members.clear();
    find('members').replaceChildren();
    const names = JSON.parse(data);
    names.forEach(show);
    document.body.classList.toggle('long-names', names.some((name) => name.length > SHORT_NAME_MAX));
    document.body.classList.remove('alone');
  });
  events.addEventListener('member', ({ data }) => {
    hear(JSON.parse(data));
    draw();
  });
  events.addEventListener('error', () => {
    document.body.classList.add('alone');
    say(find('summary'), 'Lost the connection to the server. Reconnecting…');
  });
}

connect();
addEventListener('resize', draw);
// Silence is no event.
setInterval(draw, 1000);
