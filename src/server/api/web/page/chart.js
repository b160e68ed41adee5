// Draws a bar chart of the last minutes. The labels are HTML, so they keep their size when the bars stretch.

import { clock } from '/format.js';
import { element } from '/page.js';

/** The width of a chart. */
export const WINDOW_MS = 300_000;

const TICK_MS = 60_000;

function shape(tag, attributes, ...content) {
  const made = document.createElementNS('http://www.w3.org/2000/svg', tag);
  Object.entries(attributes).forEach(([name, value]) => made.setAttribute(name, value));
  made.append(...content);
  return made;
}

/** The distance of a moment from the left edge, in percent. */
const offset = (ageMs) => Math.max(0, 100 - ageMs / WINDOW_MS * 100);

function placed(made, ageMs) {
  made.style.left = `${offset(ageMs)}%`;
  return made;
}

function timeAxis(now) {
  const axis = element('div', 'times');
  for (let age = now % TICK_MS; age < WINDOW_MS; age += TICK_MS) {
    axis.prepend(placed(element('span', '', clock(now - age).slice(0, 5)), age));
  }
  return axis;
}

/**
 * The right edge is the time `now`, and the last `silentMs` have no data. `scale` has the labels of the top, the middle
 * and the bottom. `layers` returns a period's classes with their heights from 0 to 1, the tallest first.
 */
export function chart({ periods, now, silentMs }, scale, layers, describe) {
  const bars = periods.map((period) => {
    const x = offset(period.age + period.period_ms);
    const width = offset(period.age) - x;
    const rectangles = [['period', 1], ...layers(period)].filter(([, height]) => height > 0).map(([name, height]) => {
      // A few requests stay visible beside many.
      const percent = Math.max(3, height * 100);
      return shape('rect', { class: name, x, width, y: 100 - percent, height: percent });
    });
    return shape('g', {}, shape('title', {}, `${clock(now - period.age)}: ${describe(period)}`), ...rectangles);
  });
  const middle = shape('line', { x1: 0, x2: 100, y1: 50, y2: 50 });
  const plot = element('div', 'plot', shape('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none' }, middle, ...bars));
  if (silentMs > 0) plot.append(placed(element('div', 'gap'), silentMs));
  const labels = element('div', 'scale', ...scale.map((label) => element('span', '', label)));
  return Object.assign(element('div', 'chart', labels, plot, timeAxis(now)), { ariaHidden: 'true' });
}
