// Plots a measurement of chunks against one of their parameters.

import { html, svg } from './element.js';
import { compare, isNumber } from './text.js';

const { div, span } = html;

/** An axis is logarithmic if its values span at least this ratio, and half of them would crowd into its first quarter. */
const LOGARITHMIC_RATIO_MIN = 100;
/** Approximate width of a letter in a label, and of the margins around the plot, in pixels. */
const [LETTER_WIDTH, MARGINS] = [8, 160];
/** Minimum distance between two labels, as a part of the axis. */
const LABEL_DISTANCE_MIN = 0.08;
const LETTERS_MAX = 10;

const percent = (part) => `${(100 * part).toFixed(2)}%`;

/** A long text is often a path, whose file name without extensions distinguishes it from the others. */
function shortened(text) {
  if (text.length <= LETTERS_MAX) return text;
  const name = text.split('/').pop().replace(/(\.[a-z]\w*)+$/i, '');
  return name.length > LETTERS_MAX ? `…${name.slice(1 - LETTERS_MAX)}` : name;
}

/** Gives each of the sorted `values` a place from 0 to 1: numbers by their size, and texts at equal distances. */
function axis(values) {
  const isNumeric = values.every(isNumber);
  const [least, median, most] = [values[0], values[(values.length - 1) >> 1], values.at(-1)];
  const isLogarithmic = isNumeric && least > 0 && most / least >= LOGARITHMIC_RATIO_MIN && median < most / 4;
  const scaled = values.map((value, rank) => (isLogarithmic ? Math.log(value) : isNumeric ? Number(value) : rank));
  const length = scaled.at(-1) - scaled[0];
  const places = new Map(values.map((value, rank) => [value, length ? (scaled[rank] - scaled[0]) / length : 0.5]));
  return { places, isNumeric, isLogarithmic };
}

/** Labels as many values as fit below the axis. */
function labels({ places, isNumeric }) {
  const found = [];
  const textOf = (value) => (isNumeric && value.length > LETTERS_MAX ? Number(value).toPrecision(3) : shortened(value));
  const letters = Math.max(...[...places.keys()].map((value) => textOf(value).length));
  const distance = Math.max(((letters + 1) * LETTER_WIDTH) / (innerWidth - MARGINS), LABEL_DISTANCE_MIN);
  let last = -Infinity;
  for (const [value, place] of places) {
    if (place - last < distance) continue;
    last = place;
    found.push(svg.text({ x: percent(place), y: '100%', dy: 20, 'text-anchor': 'middle' }, textOf(value)));
  }
  return found;
}

/** A point is `{ x, y, state, title, onclick }`, where `x` is a text. `format` converts a value of `y` to text. */
export function scatter(points, { xName, yName, format }) {
  const across = axis([...new Set(points.map(({ x }) => x))].sort(compare));
  const top = points.reduce((highest, { y }) => Math.max(highest, y), 0);
  const gridLine = (part) => [
    svg.line({ x2: '100%', y1: percent(1 - part), y2: percent(1 - part) }),
    svg.text({ x: -10, y: percent(1 - part), dy: 4, 'text-anchor': 'end' }, part ? format(part * top) : '0'),
  ];
  const dot = ({ x, y, state, title, onclick }) =>
    svg.circle(
      { class: state, cx: percent(across.places.get(x)), cy: percent(1 - y / (top || 1)), r: 4, onclick },
      svg.title(title),
    );
  const attributes = { role: 'img', 'aria-label': `${yName} against ${xName}` };
  return div(
    { class: 'scatter' },
    svg.svg(attributes, [0, 0.5, 1].map(gridLine), labels(across), points.map(dot)),
    span(xName, across.isLogarithmic && ' (logarithmic)'),
  );
}
