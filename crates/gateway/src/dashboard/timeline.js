// A timeline of chunks by node. Each node has one lane per concurrent chunk.

import { html, stretched, svg } from './element.js';
import { duration, elapsed, toSeconds } from './text.js';

const { div, p, span } = html;

const WIDTH = 1000;
const LANE_HEIGHT = 8;
/** A node's lanes are compressed to this total height, so that all nodes fit on the screen. */
const HEIGHT_MAX = 96;

/** Puts each chunk into the first lane that is free when it starts. */
function withLanes(chunks) {
  const ends = [];
  return chunks.map((chunk) => {
    const free = ends.findIndex((end) => end <= chunk.from);
    const lane = free < 0 ? ends.length : free;
    ends[lane] = chunk.to;
    return { ...chunk, lane };
  });
}

/** `nameOf` returns a node's name for its UUID; `onClick` receives the number of a chunk. */
export function timeline(chunks, nameOf, onClick) {
  const started = chunks
    .filter(({ started_at: at }) => at)
    .map((chunk) => {
      const from = toSeconds(chunk.started_at);
      return { ...chunk, from, to: from + Math.max(0, elapsed(chunk.started_at, chunk.finished_at)) };
    });
  if (!started.length) return p({ class: 'note' }, 'No chunks have started yet.');
  started.sort((one, other) => one.from - other.from);
  const first = started[0].from;
  const last = started.reduce((latest, { to }) => Math.max(latest, to), first + 1e-6);
  const x = (at) => (WIDTH * (at - first)) / (last - first);
  const nodes = Map.groupBy(started, ({ node }) => nameOf(node));
  const rows = [...nodes]
    .sort(([one], [other]) => one.localeCompare(other, 'en', { numeric: true }))
    .map(([name, own]) => {
      const placed = withLanes(own);
      const height = LANE_HEIGHT * (1 + Math.max(...placed.map(({ lane }) => lane)));
      const rects = placed.map((chunk) =>
        svg.rect(
          {
            class: chunk.state,
            x: x(chunk.from).toFixed(1),
            y: chunk.lane * LANE_HEIGHT,
            width: Math.max(x(chunk.to) - x(chunk.from), 1).toFixed(1),
            height: LANE_HEIGHT - 1,
            onclick: () => onClick(chunk.chunk),
          },
          svg.title(`Chunk ${chunk.chunk}: ${chunk.state}, ${duration(chunk.to - chunk.from)}`),
        ),
      );
      const label = `${own.length} chunks on ${name}`;
      const attributes = { ...stretched(WIDTH, height, label), height: Math.min(height, HEIGHT_MAX) };
      return div({ class: 'lane' }, span(name), svg.svg(attributes, rects));
    });
  const scale = div({ class: 'lane scale' }, span(), span(span('0 s'), span(duration(last - first))));
  return div(div({ class: 'lanes', tabindex: 0, role: 'region', 'aria-label': 'Timeline' }, rows), scale);
}
