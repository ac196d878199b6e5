// Plots of the last minutes, from the status messages that this page has received.

import { html, stretched, svg } from './element.js';
import { feed } from './feed.js';
import { ago, count } from './text.js';

const SPAN_MAX_S = 300;
const SPAN_MIN_S = 60;
/** Delayed messages arrive in bursts. A message is skipped if it follows the last sample sooner than this. */
const INTERVAL_MIN_S = 0.5;
/** After a longer time without a message, the numbers of chunks in between are unknown. */
const INTERVAL_MAX_S = 10;
const WIDTH = 600;
const HEIGHT = 120;

const STORED = 'samples';

/**
 * `{ at, rate, running, waiting, ended }` per status message; `rate` is the chunks completed per second until the next
 * one. The samples survive a reload of the page.
 */
const samples = JSON.parse(localStorage.getItem(STORED) ?? '[]');

feed.addEventListener('status', ({ detail: { status } }) => {
  const at = Date.now() / 1000;
  const last = samples.at(-1);
  const interval = at - last?.at;
  if (interval < INTERVAL_MIN_S || document.hidden) return;
  if (last) last.rate = Math.max(0, status.chunks.ended - last.ended) / interval;
  if (interval > INTERVAL_MAX_S) samples.push({ ...last, at: last.at + 1, running: 0, waiting: 0 });
  samples.push({ at, rate: last?.rate ?? 0, ...status.chunks });
  while (samples[0].at < at - SPAN_MAX_S) samples.shift();
  localStorage.setItem(STORED, JSON.stringify(samples));
});

/** Chunks completed per second, averaged over the last five seconds. */
export function rate() {
  const last = samples.slice(-6, -1);
  return last.reduce((sum, { rate }) => sum + rate, 0) / (last.length || 1);
}

/** Rounds up to 1, 2, 5, 10, 20, 50, … */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 5, 10].find((digit) => digit * power >= value) * power;
}

/** Plots fields of the samples as areas; `series` lists `[field, class]`, the rearmost first. */
export function plot(label, series) {
  const now = samples.at(-1)?.at ?? 0;
  const span = Math.max(now - (samples[0]?.at ?? now), SPAN_MIN_S);
  const top = roundUp(Math.max(...samples.flatMap((sample) => series.map(([name]) => sample[name])), 1));
  const x = ({ at }) => (WIDTH * (1 - (now - at) / span)).toFixed(1);
  const area = ([name, kind]) => {
    const steps = samples.map((sample) => `H${x(sample)}V${(HEIGHT * (1 - sample[name] / top)).toFixed(1)}`);
    return svg.path({
      class: kind,
      d: `M${samples.length ? x(samples[0]) : WIDTH} ${HEIGHT}${steps.join('')}H${WIDTH}V${HEIGHT}Z`,
    });
  };
  return html.div(
    { class: 'plot' },
    svg.svg(stretched(WIDTH, HEIGHT, label), series.map(area)),
    html.span(count(top)),
    html.span(ago(span)),
    html.span('now'),
  );
}
