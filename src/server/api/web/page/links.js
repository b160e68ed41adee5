// Shows the links to other clusters. Only the leader knows their state and their lag.

import { count } from '/format.js';
import { element, fill, find, listeners, witness } from '/page.js';

function row(link) {
  const lag = link.lag_ms === null ? '–' : `${count(link.lag_ms)} ms`;
  const counts = [link.merged, link.conflicts, link.overwritten].map(count);
  const cells = [link.name, link.prefix, link.state, lag, ...counts].map((text) => element('td', '', text));
  return element('tr', link.problem ? 'bad' : '', ...cells);
}

listeners.push(() => {
  const links = witness()?.status.links ?? [];
  fill(find('links').querySelector('tbody'), links.map(row));
  find('links').hidden = links.length === 0;
});
