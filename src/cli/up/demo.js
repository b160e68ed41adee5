// The fault injection buttons of `dkv up --demo`. The page sends a list of members for each kind of fault, and
// the server applies the lists.

import { connect, element, leader, listed, listeners, members } from '/page.js';

/** The time between two writes while "Keep writing" is on. */
const PERIOD_MS = 400;

/** A member on which so many writes wait is not asked for more. */
const WAITING_MAX = 5;

const secret = location.hash.slice(1);

/** Of each member, how many writes wait, and how many have given up since all was well. */
const writes = new Map();
let faults = { apart: [], down: [], slow: [] };

async function ask(method, path, body) {
  const headers = { Authorization: `Bearer ${secret}` };
  const answer = await fetch(path, { method, headers, body: body && JSON.stringify(body) });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer;
}

const story = element('p');
story.id = 'story';
story.setAttribute('role', 'status');
const tell = (text) => { story.textContent = text; };

/** Has these faults and no others. */
async function want(wanted) {
  try {
    faults = await (await ask('PUT', '/faults', { ...faults, ...wanted })).json();
    draw();
  } catch (error) {
    tell(error.message);
  }
}

const toggled = (list, name) => (list.includes(name) ? list.filter((other) => other !== name) : [...list, name]);

const writesOf = (name) => writes.get(name) ?? { waiting: 0, failed: 0 };

async function write(name) {
  const count = writesOf(name);
  writes.set(name, count);
  count.waiting += 1;
  draw();
  try {
    await ask('POST', `/write/${name}`);
    count.failed = 0;
  } catch {
    count.failed += 1;
  }
  count.waiting -= 1;
  draw();
}

function button(text, action) {
  const made = element('button', '', text);
  made.type = 'button';
  made.addEventListener('click', action);
  return made;
}

/** Cuts off as many as are no majority, the leader among them: so there must be a new one. */
function partition() {
  const lead = leader()?.name;
  const voters = [...members.values()].filter((member) => listed(member) !== null && !listed(member)?.spare);
  const names = voters.map(({ name }) => name).sort((a, b) => (b === lead) - (a === lead));
  const apart = names.slice(0, Math.max(1, Math.floor((names.length - 1) / 2)));
  want({ apart });
  tell(`${apart.join(' and ')} cannot commit without a quorum. The other members elect a leader and keep accepting writes.`);
}

function heal() {
  replacement = null;
  writes.forEach((count) => { count.failed = 0; });
  want({ apart: [], down: [], slow: [] });
  tell('All faults are removed. Conflicting uncommitted entries are overwritten, and the members converge.');
}

let timer = null;
const steady = button('Keep writing', () => {
  const turn = () => {
    const ready = [...members.values()].filter(({ name, fault }) => !fault && writesOf(name).waiting < WAITING_MAX);
    const [next] = ready.sort((a, b) => (a.asked ?? 0) - (b.asked ?? 0));
    if (next) {
      next.asked = performance.now();
      write(next.name);
    }
  };
  timer = timer ? clearInterval(timer) : setInterval(turn, PERIOD_MS);
  steady.ariaPressed = String(Boolean(timer));
});
steady.ariaPressed = 'false';
const once = button('Write', () => {
  const to = leader() ?? [...members.values()].find(({ fault }) => !fault);
  if (to) write(to.name);
});
once.className = 'main';

const stage = element('section', '', element('div', '', once, steady, button('Partition', partition), button('Heal', heal), story));
stage.id = 'stage';
stage.ariaLabel = 'Break the cluster';
document.querySelector('main').before(stage);
// The logs belong next to the buttons. Findings come and go below them, so that no button moves under the pointer.
const logs = document.getElementById('logs');
logs.open = true;
document.querySelector('main').prepend(logs);
tell('Each member is a real process. Start writing, then partition or kill members.');

/** The member that was killed for good and the spare that should take its vote, until that has happened. */
let replacement = null;

const findSpare = () => [...members.values()].find((member) => !member.fault && listed(member)?.spare);

/** Starts a spare unless there is one. The member is killed once the spare runs. */
async function killForGood(name) {
  try {
    let spare = findSpare()?.name;
    if (!spare) {
      spare = await (await ask('POST', '/spare')).text();
      connect();
    }
    replacement = { name, spare, isKilled: false };
    tell(`Starting the spare ${spare}. It follows the log, but does not vote.`);
  } catch (error) {
    tell(error.message);
  }
}

function followReplacement() {
  const { name, spare, isKilled } = replacement;
  if (!members.has(name)) return;
  const entry = listed(members.get(name));
  if (entry === null) {
    replacement = null;
    tell(`${spare} has taken the vote of ${name}, in one change of the configuration.`);
  } else if (!isKilled && findSpare()) {
    replacement.isKilled = true;
    want({ down: [...faults.down, name] });
    tell(`${name} is killed. Gossip will suspect it, and then declare it dead.`);
  } else if (isKilled && entry?.liveness === 'dead') {
    tell(`${name} is dead. If it stays silent for dead-after, the leader gives its vote to ${spare}.`);
  }
}

function equip(member) {
  const { name } = member;
  member.tools = {
    down: button('Kill', () => want({ down: toggled(faults.down, name) })),
    apart: button('Cut off', () => want({ apart: toggled(faults.apart, name) })),
    slow: button('Slow', () => want({ slow: toggled(faults.slow, name) })),
    forGood: button('Kill for good', () => killForGood(name)),
  };
  const tools = element('div', 'tools', button('Write', () => write(name)), ...Object.values(member.tools));
  tools.setAttribute('role', 'group');
  tools.ariaLabel = name;
  member.writes = element('p', 'writes');
  tools.append(member.writes);
  member.row.append(tools);
}

const cut = element('li', '', 'network partition');
cut.id = 'cut';

/** Has the members change places before everybody's eyes. */
function move(change) {
  const rows = [...members.values()].map(({ row }) => [row, row.offsetTop]);
  change();
  if (matchMedia('(prefers-reduced-motion: reduce)').matches) return;
  for (const [row, before] of rows) {
    const way = before - row.offsetTop;
    if (way) row.animate([{ transform: `translateY(${way}px)` }, { transform: 'none' }], { duration: 500, easing: 'ease-in-out' });
  }
}

function draw() {
  // A new member gets its row in the next frame.
  if ([...members.values()].some(({ row }) => !row)) return;
  if (replacement) followReplacement();
  const isApart = ({ name }) => faults.apart.includes(name);
  if (!cut.isConnected || [...members.values()].some((member) => member.row.matches('.apart') !== isApart(member))) {
    move(() => {
      cut.hidden = faults.apart.length === 0;
      document.getElementById('members').append(cut);
      members.forEach((member) => member.row.classList.toggle('apart', isApart(member)));
    });
  }
  for (const [name, member] of members) {
    if (!member.tools) equip(member);
    for (const kind of ['apart', 'slow']) member.tools[kind].ariaPressed = String(faults[kind].includes(name));
    member.tools.down.textContent = faults.down.includes(name) ? 'Restart' : 'Kill';
    const entry = listed(member);
    member.tools.forGood.disabled = Boolean(replacement || entry?.spare);
    member.row.querySelector('.tools').hidden = entry === null;
    member.tools.down.disabled = replacement?.name === name;
    const { waiting, failed } = writesOf(name);
    const troubles = [waiting > 1 && `${waiting} writes pending`, failed > 0 && `${failed} failed`];
    member.writes.textContent = troubles.filter(Boolean).join(', ');
  }
}

listeners.push(draw);
faults = await (await fetch('/faults')).json();
draw();
