// Plots one column of a job's results against another, and draws the axes of any plot.

import { html, svg } from './element.js';
import { compare, isNumber, shortNumber } from './text.js';

const { div, span } = html;

/** An axis is logarithmic if its values span at least this ratio, and half of them would crowd into its first quarter. */
const LOGARITHMIC_RATIO_MIN = 100;
/** Approximate width of a letter in a label, and of the narrowest plot, in pixels. */
const [LETTER_WIDTH, WIDTH_MIN] = [8, 260];
/** Minimum distance between two labels of the vertical axis, as a part of it. */
const LINE_DISTANCE_MIN = 0.2;
const LETTERS_MAX = 10;

const percent = (part) => `${(100 * part).toFixed(2)}%`;

/** A long text is often a path, whose file name without extensions distinguishes it from the others. */
function shortened(text) {
  if (text.length <= LETTERS_MAX) return text;
  const name = text.split('/').pop().replace(/(\.[a-z]\w*)+$/i, '');
  return name.length > LETTERS_MAX ? `…${name.slice(1 - LETTERS_MAX)}` : name;
}

/** Gives each of the texts a place from 0 to 1: numbers by their size, and others at equal distances. */
function axis(texts, { title, format }) {
  const values = [...new Set(texts)].sort(compare);
  const isNumeric = values.every(isNumber);
  const [least, median, most] = [values[0], values[(values.length - 1) >> 1], values.at(-1)].map(Number);
  const isLogarithmic = isNumeric && least > 0 && most / least >= LOGARITHMIC_RATIO_MIN && median < most / 4;

  const scaled = values.map((value, rank) => (isLogarithmic ? Math.log(value) : isNumeric ? Number(value) : rank));
  const length = scaled.at(-1) - scaled[0];
  const places = new Map(values.map((value, rank) => [value, length ? (scaled[rank] - scaled[0]) / length : 0.5]));
  const label = (value) => format?.(Number(value)) ?? (isNumeric && value.length > 6 ? shortNumber(Number(value), 3) : shortened(value));
  return { places, label, title: title + (isLogarithmic ? ' (logarithmic)' : '') };
}

/** The values that get a label, as `[text, place]`. The last value is among them if it fits. */
function ticks({ places, label }, distance) {
  const all = [...places];
  const last = all.at(-1);
  const found = [all[0]];
  for (const tick of all.slice(1)) {
    const isClear = tick[1] - found.at(-1)[1] >= distance && (tick === last || last[1] - tick[1] >= distance);
    if (isClear) found.push(tick);
  }
  return found.map(([value, place]) => [label(value), place]);
}

/** Draws two axes around `marks`. An axis has a `title`, and `ticks` of the form `[text, place]`. */
export function plotFrame(across, up, label, marks) {
  const gridLine = ([text, place]) => [
    svg.line({ x2: '100%', y1: percent(1 - place), y2: percent(1 - place) }),
    svg.text({ x: -10, y: percent(1 - place), dy: 4, 'text-anchor': 'end' }, text),
  ];
  const below = ([text, place]) => svg.text({ x: percent(place), y: '100%', dy: 20, 'text-anchor': 'middle' }, text);

  return div(
    { class: 'scatter' },
    span({ class: 'up' }, up.title),
    svg.svg({ role: 'img', 'aria-label': label }, up.ticks.map(gridLine), across.ticks.map(below), marks),
    span(across.title),
  );
}

/** A point is `{ x, y, state, title, onclick }`, with texts as values. A column has a `title`, and may have a `format`. */
export function scatter(points, xColumn, yColumn) {
  const across = axis(points.map(({ x }) => x), xColumn);
  const up = axis(points.map(({ y }) => y), yColumn);
  const letters = Math.max(...[...across.places.keys()].map((value) => across.label(value).length));
  const dot = ({ x, y, state, title, onclick }) =>
    svg.circle(
      { class: state, cx: percent(across.places.get(x)), cy: percent(1 - up.places.get(y)), r: 3.5, onclick },
      svg.title(title),
    );

  return plotFrame(
    { ...across, ticks: ticks(across, ((letters + 1) * LETTER_WIDTH) / WIDTH_MIN) },
    { ...up, ticks: ticks(up, LINE_DISTANCE_MIN) },
    `${yColumn.title} against ${xColumn.title}`,
    points.map(dot),
  );
}
