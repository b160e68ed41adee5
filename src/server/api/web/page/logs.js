// Shows the end of each member's Raft log as a row of boxes.

import { compare, element, find, lag, leader, listed, listeners, members, roleOf, say } from '/page.js';

/** Longer names get a wider column and a smaller font. */
const SHORT_NAME_MAX = 10;

/** Terms that follow each other have very different colours. */
const HUES = [350, 255, 155, 310, 75, 200];

const calm = matchMedia('(prefers-reduced-motion: reduce)');

function addRow(member) {
  const figure = (title) => {
    const value = element('dd', '', '–');
    figures.append(element('div', '', element('dt', '', title), value));
    return value;
  };
  const figures = element('dl', 'figures');
  Object.assign(member, {
    cells: new Map(),
    role: element('p', 'role'),
    region: element('p', 'region'),
    liveness: element('p', 'liveness'),
    lag: element('p', 'lag'),
    strip: element('div', 'strip'),
    last: figure('last'),
    committed: figure('committed'),
    applied: figure('applied'),
    state: element('p', 'state'),
  });
  figures.append(member.state);
  member.entries = element('div', 'entries', member.strip);
  member.about = element('div', 'about', element('h2', '', member.name), member.role, member.region, member.liveness, member.lag);
  member.row = element('li', 'member', member.about, member.entries, figures);
  member.entries.setAttribute('role', 'img');
  find('members').append(member.row);
}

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
  say(member.role, fault ? 'unreachable' : `${roleOf(status)}, term ${status.term}`);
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
  const track = [...members.values()][0].strip;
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
  const { status, entries, strip, cells } = member;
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
      cell ? cell.replaceWith(made) : strip.append(made);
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
  // The strip slides inside its box, which clips it.
  if (slide > 0) strip.animate([{ transform: `translateX(${slide}px)`, zIndex: 1 }, { transform: 'none', zIndex: 1 }], glide);
  if (added.length > 8) return;
  // Entries come from the leader, and are seen to.
  const way = lead && lead !== member && !member.fault ? lead.entries.offsetTop + lead.row.offsetTop - entries.offsetTop - member.row.offsetTop : 0;
  for (const cell of added) {
    const start = way ? `translateY(${way}px)` : 'scale(.2)';
    cell.animate([{ transform: start, zIndex: 1 }, { transform: 'none', zIndex: 1 }], glide);
  }
}

function draw() {
  // A closed section has no width to measure.
  if (!find('logs').open || members.size === 0) return;
  const all = [...members.values()];
  all.filter(({ row }) => !row).forEach(addRow);
  const rows = all.map(({ row }) => row);
  find('members').querySelectorAll('.member').forEach((row) => rows.includes(row) || row.remove());
  document.body.classList.toggle('long-names', all.some(({ name }) => name.length > SHORT_NAME_MAX));
  const lead = leader();
  const slide = moveWindow();
  for (const member of all) {
    drawMember(member, lead);
    drawEntries(member, lead, slide);
  }
}

listeners.push(draw);
find('logs').addEventListener('toggle', draw);
