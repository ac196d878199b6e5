// Learning curves: one field of the JSON lines that chunks print, against another field.

import { html, render, stretched, svg } from './element.js';
import { feed, throttled } from './feed.js';
import { LINE, Metrics } from './metrics.js';
import { plotFrame } from './scatter.js';
import { count, plural, shortNumber } from './text.js';

const { a, b, div, label, li, option, p, select, span, ul } = html;

const CURVES_MAX = 10;
const PAUSE_MS = 3000;
/** The vertical axis is logarithmic if its values span at least this ratio. */
const LOGARITHMIC_RATIO_MIN = 100;
const TICKS_MAX = 5;
/** The fields that the horizontal axis shows until the user chooses another one, in order of preference. */
export const COUNTERS = ['step', 'global_step', 'iteration', 'epoch'];

const isRunning = ({ state }) => state === 'running' || state === 'stopping';

/** Returns an axis with round labels. Its `place` maps each of the values to a number from 0 to 1. */
function axis(values, title, mayBeLogarithmic) {
  const least = values.reduce((one, other) => Math.min(one, other));
  const most = values.reduce((one, other) => Math.max(one, other));
  const isLogarithmic = mayBeLogarithmic && least > 0 && most / least >= LOGARITHMIC_RATIO_MIN;
  const scaled = isLogarithmic ? Math.log10 : Number;
  const length = scaled(most) - scaled(least);
  if (!length) return { title, place: () => 0.5, ticks: [[shortNumber(least, 3), 0.5]] };

  const unit = 10 ** Math.floor(Math.log10(length / TICKS_MAX));
  const round = [1, 2, 5, 10, 20].map((factor) => factor * unit).find((it) => length / it <= TICKS_MAX);
  const step = isLogarithmic ? Math.ceil(round) : round;
  const place = (value) => (scaled(value) - scaled(least)) / length;

  const first = Math.ceil(scaled(least) / step);
  const positions = Array.from({ length: TICKS_MAX + 1 }, (_, at) => (first + at) * step);
  const marked = positions.map((it) => Number((isLogarithmic ? 10 ** it : it).toPrecision(12)));
  const ticks = marked.filter((value) => value <= most).map((value) => [shortNumber(value, 3), place(value)]);
  return { title: title + (isLogarithmic ? ' (logarithmic)' : ''), place, ticks };
}

/** A curve is `{ name, points }`, and a point is `[x, y]`. */
function plot(lines, xTitle, yTitle) {
  const points = lines.flatMap((line) => line.points);
  if (points.length === 0) return p({ class: 'note' }, 'No line has both of these fields.');
  const across = axis(points.map(([x]) => x), xTitle, false);
  const up = axis(points.map(([, y]) => y), yTitle, true);

  const coordinates = ([x, y]) => `${across.place(x).toFixed(4)},${(1 - up.place(y)).toFixed(4)}`;
  const polyline = ({ name, points: own }, at) =>
    svg.polyline({ class: `curve${at}`, points: own.map(coordinates).join(' ') }, svg.title(name));
  return plotFrame(across, up, `${yTitle} against ${xTitle}`, svg.svg(stretched(1, 1, 'Curves'), lines.map(polyline)));
}

/**
 * `path` is the job's path in the API. The chosen fields are kept in `choices.curve` and `choices.along`, and `onChoice` is
 * called when they change. The element is hidden unless a chunk has printed a field twice.
 */
export function curves(path, signal, choices = {}, onChoice = () => {}) {
  /** The chunks with their `metrics`, by the address of their log. */
  let shown = new Map();
  let startedCount = 0;
  const [yChoice, xChoice, figure] = [select(), select(), div()];
  const controls = div({ class: 'controls' }, label('Curves of ', yChoice), label(' against ', xChoice));
  const element = div({ class: 'curves', hidden: true }, controls, figure);

  function choose(menu, names, preferred) {
    render(menu, names.map((name) => option({ value: name }, name)));
    menu.value = preferred.find((name) => names.includes(name)) ?? names[0];
    return menu.value;
  }

  function draw() {
    const chunks = [...shown.values()];
    const repeated = chunks.flatMap(({ metrics }) => [...metrics.series].filter(([, series]) => series.count > 1));
    const fields = [...new Set(repeated.map(([name]) => name))];
    element.hidden = fields.length === 0;
    if (element.hidden) return;

    const x = choose(xChoice, [LINE, ...fields], [choices.along, ...COUNTERS]);
    const y = choose(yChoice, fields, [choices.curve, 'loss', fields.find((name) => !COUNTERS.includes(name))]);
    const lines = chunks.map(({ name, link, metrics }) => {
      const series = metrics.series.get(y);
      const points = (series?.records ?? []).map((record) => [record.get(x), record.get(y)]);
      return { name, link, last: series?.last.get(y), points: points.filter((point) => point.every(Number.isFinite)) };
    });

    const key = ({ name, link, last }, at) =>
      last !== undefined &&
      li(span({ class: `key curve${at}` }), a({ href: link, title: name }, name), b(Number.isFinite(last) ? shortNumber(last, 3) : 'not finite'));
    const note = `The first ${count(shown.size)} of ${plural(startedCount, 'chunk')} that have started. Filter or sort the table to see others.`;
    render(figure, plot(lines, x, y), ul({ class: 'legend' }, lines.map(key)), shown.size < startedCount && p({ class: 'note' }, note));
  }

  const update = throttled(async () => {
    for (const chunk of shown.values()) {
      // The next update repeats a read that has failed.
      await chunk.metrics.update(!isRunning(chunk), signal).catch(() => {});
    }
    draw();
  }, signal, PAUSE_MS);
  feed.addEventListener('status', () => [...shown.values()].some(isRunning) && update(), { signal });

  const onChange = (change) => () => {
    change();
    onChoice();
    draw();
  };
  xChoice.onchange = onChange(() => (choices.along = xChoice.value));
  yChoice.onchange = onChange(() => (choices.curve = yChoice.value));

  return {
    element,
    /** Plots the first of these chunks, each of which also has a `name` and may have a `link`. */
    show(chunks) {
      const started = chunks.filter((chunk) => isRunning(chunk) || chunk.stdout);
      const entry = (chunk) => {
        const url = `${path}/chunks/${chunk.chunk}/logs?attempt=${chunk.attempt}`;
        return [url, { ...chunk, metrics: shown.get(url)?.metrics ?? new Metrics(url) }];
      };
      shown = new Map(started.slice(0, CURVES_MAX).map(entry));
      startedCount = started.length;
      update();
    },
  };
}
