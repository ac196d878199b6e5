// The chunks of a job as a wall of bricks.
//
// If there is not enough space for one brick per chunk, each brick stands for a range of chunks, and a click shows that
// range as a second wall below.

import { html, render } from './element.js';
import { feed } from './feed.js';
import { plural } from './text.js';

const { a, canvas, div, p, span } = html;

/** Indexed by the byte that `/api/v1/jobs/{id}/states` returns for a chunk. */
export const STATES = ['waiting', 'running', 'finished', 'failed', 'canceled', 'aborted', 'stopping'];
const [WAITING, RUNNING, FINISHED, FAILED, CANCELED, ABORTED, STOPPING] = STATES.keys();
/** Widths in pixels. A brick is half as high as it is wide. */
const WIDTHS = [48, 32, 24, 16, 12, 8];
const HEIGHT_MAX = 240;

/**
 * Parses the text of `--array`. `number(index)` is the chunk number at an index, or undefined; `index(number)` is the
 * reverse, or -1.
 */
export function numbering(array) {
  const ranges = array
    .split('%')[0]
    .split(',')
    .map((part) => {
      const [range, step = 1] = part.split(':');
      const [first, last = first] = range.split('-');
      return { first: Number(first), step: Number(step), length: Math.floor((last - first) / step) + 1 };
    });
  return {
    number(index) {
      for (const { first, step, length } of ranges) {
        if (index < length) return index < 0 ? undefined : first + index * step;
        index -= length;
      }
      return undefined;
    },
    index(number) {
      let before = 0;
      for (const { first, step, length } of ranges) {
        const index = (number - first) / step;
        if (Number.isInteger(index) && index >= 0 && index < length) return before + index;
        before += length;
      }
      return -1;
    },
  };
}

/** Rounds up to 1, 2, 5, 10, 20, …, so that ranges start at round numbers. */
function roundUp(least) {
  const power = 10 ** Math.floor(Math.log10(least));
  return [1, 2, 5, 10].find((digit) => digit * power >= least) * power;
}

/** `link` returns the address of a chunk's view for its number; `signal` removes the listeners. */
export function wall(numbers, link, signal) {
  const surface = canvas({
    tabindex: 0,
    role: 'slider',
    'aria-label': 'Chunks',
    'aria-valuemin': 0,
    'aria-valuenow': 0,
  });
  const pen = surface.getContext('2d');
  const [note, below] = [p({ class: 'note' }), div()];
  const keys = STATES.map((state) => span({ class: `key ${state}` }));
  const element = div(surface, span({ class: 'unseen', 'aria-hidden': 'true' }, keys), note, below);

  /** The state of each chunk of the job, and the range of chunks that is shown. */
  let [states, from, to] = [new Uint8Array(0), 0, 0];
  let [columns, width, chunksPerBrick] = [1, WIDTHS[0], 1];
  /** For each brick, the number of its chunks in each state. */
  let tallies = [];
  let colours = [];
  let selected = -1;
  let detail = null;

  function measure() {
    // Every other row is shifted by half a brick.
    const fitting = (size) => Math.max(1, Math.floor(surface.clientWidth / size - 0.5));
    const capacity = (size) => fitting(size) * Math.floor((2 * HEIGHT_MAX) / size);
    const size = WIDTHS.find((size) => capacity(size) >= to - from) ?? WIDTHS.at(-1);
    chunksPerBrick = roundUp(Math.max(1, (to - from) / capacity(size)));
    columns = fitting(size);
    width = surface.clientWidth / (columns + 0.5);
    tallies = Array.from({ length: Math.ceil((to - from) / chunksPerBrick) }, () => new Uint32Array(STATES.length));
    for (let at = from; at < to; at++) tallies[Math.floor((at - from) / chunksPerBrick)][states[at]]++;
  }

  /** The rectangle of a brick: x, y, width and height. */
  function rectangle(brick) {
    const row = Math.floor(brick / columns);
    const left = ((brick % columns) + (row % 2) / 2) * width;
    const [x, y] = [Math.round(left), Math.round((row * width) / 2)];
    return [x, y, Math.round(left + width) - x - 1, Math.round(((row + 1) * width) / 2) - y - 1];
  }

  function paint(brick) {
    const [tally, place] = [tallies[brick], rectangle(brick)];
    // A single failed or running chunk colours its whole brick. Otherwise the brick fills up as its chunks finish.
    const state = [FAILED, RUNNING, STOPPING, CANCELED, ABORTED].find((state) => tally[state]) ?? WAITING;
    pen.fillStyle = colours[state];
    pen.fillRect(...place);
    if (state === WAITING && tally[FINISHED]) {
      pen.globalAlpha = tally[FINISHED] / (tally[FINISHED] + tally[WAITING]);
      pen.fillStyle = colours[FINISHED];
      pen.fillRect(...place);
      pen.globalAlpha = 1;
    }
    if (brick !== selected) return;
    const [x, y, width, height] = place;
    pen.strokeRect(x + 1, y + 1, width - 2, height - 2);
  }

  function draw() {
    if (!surface.clientWidth) return;
    measure();
    const scale = devicePixelRatio;
    const height = Math.ceil((Math.ceil(tallies.length / columns) * width) / 2);
    [surface.width, surface.height] = [surface.clientWidth * scale, height * scale];
    surface.style.height = `${height}px`;
    pen.scale(scale, scale);
    pen.lineWidth = 2;
    pen.strokeStyle = getComputedStyle(surface).color;
    colours = keys.map((key) => getComputedStyle(key).backgroundColor);
    tallies.forEach((_, brick) => paint(brick));
    describe();
  }

  function rangeOf(brick) {
    const first = from + brick * chunksPerBrick;
    return [first, Math.min(first + chunksPerBrick, to)];
  }

  /** Shows which chunks the selected brick stands for, and their states. */
  function describe() {
    surface.setAttribute('aria-valuemax', Math.max(0, tallies.length - 1));
    if (selected < 0) return render(note, `Each brick is ${plural(chunksPerBrick, 'chunk')}.`);
    const [first, end] = rangeOf(selected);
    const counts = STATES.filter((_, state) => tallies[selected][state]).map((word) =>
      chunksPerBrick > 1 ? `${tallies[selected][STATES.indexOf(word)]} ${word}` : word,
    );
    const number = numbers.number(first);
    const label = end - first === 1 ? `Chunk ${number}` : `Chunks ${number} to ${numbers.number(end - 1)}`;
    render(note, end - first === 1 ? a({ href: link(number) }, label) : label, ` ${counts.join(', ')}`);
    surface.setAttribute('aria-valuetext', note.textContent);
    surface.setAttribute('aria-valuenow', selected);
  }

  function select(brick) {
    if (brick === selected) return;
    const last = selected;
    selected = brick;
    for (const changed of [last, selected]) if (changed >= 0) paint(changed);
    describe();
  }

  function open() {
    if (selected < 0) return;
    const [first, end] = rangeOf(selected);
    if (end - first === 1) {
      location.hash = link(numbers.number(first));
      return;
    }
    detail ??= { wall: wall(numbers, link, signal) };
    detail.range = [first, end];
    below.replaceChildren(
      p({ class: 'label' }, `${plural(end - first, 'chunk')} from ${numbers.number(first)}`),
      detail.wall.element,
    );
    detail.wall.show(states, first, end);
  }

  function brickAt({ offsetX, offsetY }) {
    const row = Math.floor((2 * offsetY) / width);
    const column = Math.floor(offsetX / width - (row % 2) / 2);
    const brick = row * columns + column;
    return column >= 0 && column < columns && brick < tallies.length ? brick : -1;
  }

  surface.onpointermove = (event) => event.pointerType === 'mouse' && select(brickAt(event));
  surface.onpointerleave = (event) => event.pointerType === 'mouse' && select(-1);
  surface.onclick = (event) => {
    const brick = brickAt(event);
    // A finger hides the brick that it touches, so the first touch only selects it.
    const opens = event.pointerType === 'mouse' || brick === selected || chunksPerBrick > 1;
    select(brick);
    if (opens) open();
  };
  surface.onkeydown = (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[event.key];
    if (step) select(Math.min(Math.max(selected + step, 0), tallies.length - 1));
    else if (event.key === 'Enter') open();
    else return;
    event.preventDefault();
    event.stopPropagation();
  };
  feed.addEventListener('theme', draw, { signal });
  const resizing = new ResizeObserver(() => {
    // Resizing changes which chunks each brick stands for, so clear the selection.
    selected = -1;
    draw();
  });
  resizing.observe(surface);
  signal.addEventListener('abort', () => resizing.disconnect());

  return {
    element,
    /** Shows the chunks from index `first` up to `end`; `bytes` has the states of all chunks of the job. */
    show(bytes, first = 0, end = bytes.length) {
      if (first !== from || end !== to) selected = -1;
      [states, from, to] = [bytes, first, end];
      draw();
      detail?.wall.show(bytes, ...detail.range);
    },
  };
}
