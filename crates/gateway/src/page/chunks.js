// The chunks of a job: their results, a wall of bricks, and a timeline.

import { getPage, request, urlOf } from './api.js';
import { jobPath, numbersOf } from './chunk.js';
import { html, pageLinks, render } from './element.js';
import { nodeNames, throttled } from './feed.js';
import { results } from './results.js';
import { count } from './text.js';
import { timeline } from './timeline.js';
import { STATES, wall } from './wall.js';

const { a, div, h2, p, section } = html;

/** Number of chunks that are read with one request. */
const PART_SIZE = 1000;
/** Maximum number of chunks in the table and the plot. A larger job has several pages. */
const CHUNKS_MAX = 5 * PART_SIZE;
const TIMELINE_CHUNKS = 1000;
/** Maximum number of links to failed chunks below the wall. */
const FAILED_LINKS = 12;

function failedLinks(states, numbers, link) {
  const found = [];
  const next = (from) => states.indexOf(STATES.indexOf('failed'), from);
  for (let at = next(0); at >= 0 && found.length <= FAILED_LINKS; at = next(at + 1)) found.push(numbers.number(at));
  const links = found.slice(0, FAILED_LINKS).map((number) => [' ', a({ href: link(number) }, `${number}`)]);
  return links.length > 0 && p({ class: 'note' }, 'Failed:', links, found.length > FAILED_LINKS && ' …');
}

/** Shows the job's chunks in `main` and returns a function that updates them. */
export async function showChunks(main, job, query, signal) {
  const numbers = numbersOf(job);
  const link = (number) => `#/jobs/${job.number}/${number}`;
  const after = query.get('after');
  const first = after === null ? 0 : numbers.index(Number(after)) + 1;
  const end = Math.min(first + CHUNKS_MAX, job.chunks.total);
  /** The index of the first chunk of each part. */
  const starts = Array.from({ length: Math.ceil((end - first) / PART_SIZE) }, (_, part) => first + part * PART_SIZE);
  const loadPart = async (list, start) => {
    const from = start > 0 ? `&after=${numbers.number(start - 1)}` : '';
    return (await getPage(`${jobPath(job.id)}/${list}?limit=${PART_SIZE}${from}`, signal)).rows;
  };
  const nameOf = await nodeNames(signal);
  const rows = job.spec?.table ? (await Promise.all(starts.map((start) => loadPart('rows', start)))).flat() : [];

  const bricks = wall(numbers, link, signal);
  const list = results(Object.keys(rows[0]?.row ?? {}), query, link, nameOf);
  const [failed, times] = [div(), div()];
  const range = `The table and the plot cover chunks ${numbers.number(first)} to ${numbers.number(end - 1)}.`;
  const download = a({ class: 'button', href: urlOf(`${jobPath(job.id)}/results`) }, 'Download all files');
  main.append(
    section(h2('Chunks'), bricks.element, failed),
    section(h2('Timeline'), times),
    section(
      { id: 'results' },
      div({ class: 'head' }, h2('Results'), download),
      end - first < job.chunks.total && p({ class: 'note' }, range),
      list.element,
      pageLinks(`jobs/${job.number}`, after, end < job.chunks.total && `${numbers.number(end - 1)}`),
    ),
  );

  let states = null;
  const loadWall = async () => {
    const response = await request('GET', `${jobPath(job.id)}/states`, { signal });
    states = new Uint8Array(await response.arrayBuffer());
    bricks.show(states);
    render(failed, failedLinks(states, numbers, link));
  };
  /** The chunks of each part, by its start. */
  const parts = new Map();
  const isCurrent = (start) =>
    parts.get(start)?.every(({ state, outputs }, at) => outputs && state !== 'running' && state === STATES[states[start + at]]);
  const loadChunks = async () => {
    for (const start of starts) if (!isCurrent(start)) parts.set(start, await loadPart('chunks', start));
    const chunks = [...parts.values()].flat().map((chunk, at) => ({ ...chunk, row: rows[at]?.row ?? {} }));
    list.show(chunks);
    const drawn = chunks.slice(0, TIMELINE_CHUNKS);
    const note = `Showing ${count(drawn.length)} chunks, from chunk ${numbers.number(first)}.`;
    const open = (number) => (location.hash = link(number));
    render(times, drawn.length < job.chunks.total && p({ class: 'note' }, note), timeline(drawn, nameOf, open));
  };
  await Promise.all([loadWall(), loadChunks()]);
  const updateChunks = throttled(loadChunks, 2000);
  return throttled(async () => {
    await loadWall();
    updateChunks();
  });
}
