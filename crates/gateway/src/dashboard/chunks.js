// The chunks of a job: their results, a wall of bricks, and a timeline.

import { request, urlOf } from './api.js';
import { jobPath, numbersOf } from './chunk.js';
import { html, render } from './element.js';
import { nodeNames, throttled } from './feed.js';
import { results } from './results.js';
import { count, elapsed, plural } from './text.js';
import { timeline } from './timeline.js';
import { STATES, wall } from './wall.js';

const { a, div, h2, p, section } = html;

/** Maximum number of chunks in the table and the plot. A larger job has several pages. */
const CHUNKS_MAX = 5000;
const TIMELINE_CHUNKS = 1000;
/** Maximum number of links to failed chunks below the wall. */
const FAILED_LINKS = 12;

/** An integer that a float would round, such as a seed of 64 bits, becomes a string. */
async function getExactJson(path, signal) {
  const isRounded = (value, source) => typeof value === 'number' && !Number.isSafeInteger(value) && /^-?\d+$/.test(source);
  const text = await (await request('GET', path, { signal })).text();
  return JSON.parse(text, (_, value, context) => (isRounded(value, context?.source) ? context.source : value));
}

function failedLinks(states, numbers, link) {
  const found = [];
  const next = (from) => states.indexOf(STATES.indexOf('failed'), from);
  for (let at = next(0); at >= 0 && found.length <= FAILED_LINKS; at = next(at + 1)) found.push(numbers.number(at));
  const links = found.slice(0, FAILED_LINKS).map((number) => [' ', a({ href: link(number) }, `${number}`)]);
  return links.length > 0 && p({ class: 'note' }, 'Failed:', links, found.length > FAILED_LINKS && ' …');
}

function tableNotes(job, answer, offset) {
  const { total } = job.chunks;
  const end = offset + answer.rows.length;
  const turn = (to) => () => {
    const [path, query] = location.hash.split('?');
    const choices = new URLSearchParams(query);
    choices.set('offset', to);
    choices.delete('rows');
    location.hash = `${path}?${choices}`;
  };
  const pageButton = (label, to) => html.button({ type: 'button', class: 'small', onclick: turn(to) }, label);
  return [
    answer.rows.length < total &&
      p(
        { class: 'note' },
        `Sorting uses all chunks. The filter and the plot use these rows: ${count(offset + 1)} to ${count(end)} of ${count(total)}. `,
        offset > 0 && [pageButton('First', 0), ' '],
        end < total && pageButton('Next', end),
      ),
    answer.unreadable.length > 0 &&
      p({ class: 'problem' }, `The output of ${plural(answer.unreadable.length, 'chunk')} cannot be read, so their rows have no values.`),
    answer.omits_fields && p({ class: 'note' }, 'The last lines have too many different fields, so some have no column.'),
  ];
}

/** Leaves out the chunks whose results come from earlier jobs. Kept chunks do not count in a job's `usage`. */
function withoutKept({ chunks: counts, usage, submitted_at: submitted }, chunks) {
  const hasKept = usage.chunks_finished < counts.finished;
  return chunks.filter(({ reused, finished_at: at }) => !reused && !(hasKept && at && elapsed(submitted, at) < 0));
}

function meanSeconds(chunks) {
  const ended = chunks.filter(({ state, started_at: at }) => at && ['finished', 'failed'].includes(state));
  return ended.reduce((sum, chunk) => sum + elapsed(chunk.started_at, chunk.finished_at), 0) / ended.length || null;
}

/**
 * Shows the job's results in `top`, and its other views in `main`. Returns a function that updates them. Calls `onMean` with the
 * mean duration of the chunks in the table.
 */
export async function showChunks(top, main, job, query, signal, onMean) {
  const numbers = numbersOf(job);
  const link = (number) => `#/jobs/${job.number}/${number}`;
  const nameOf = await nodeNames(signal);

  const bricks = wall(numbers, link, signal);
  const list = results(jobPath(job.id), query, link, nameOf, loadTable, signal);
  const [notes, failed, times] = [div(), div(), div()];
  const download = a({ class: 'button', href: urlOf(`${jobPath(job.id)}/results`) }, 'Download all files');
  top.append(h2({ class: 'unseen' }, 'Results'), notes, list.element);
  main.append(
    section(div({ class: 'head' }, h2('Chunks'), download), bricks.element, failed),
    section(h2('Timeline'), times),
  );

  async function loadWall() {
    const response = await request('GET', `${jobPath(job.id)}/states`, { signal });
    const states = new Uint8Array(await response.arrayBuffer());
    bricks.show(states);
    render(failed, failedLinks(states, numbers, link));
  }

  /** The number of the newest request for the table. The response to an older one may have another order. */
  let newest = 0;
  async function loadTable() {
    const own = ++newest;
    const latest = list.runningInSight().join(',') || 'none';
    const { offset, sorting } = list.selection();
    const read = (order) => {
      const wanted = new URLSearchParams({ details: 1, offset, count: CHUNKS_MAX, latest, ...order });
      return getExactJson(`${jobPath(job.id)}/table?${wanted}`, signal);
    };
    let unsortedNote = false;
    const answer = await read(sorting).catch((error) => {
      if (error.field !== 'sort') throw error;
      // The column appears when the first chunk with this field finishes.
      unsortedNote = p({ class: 'note' }, `Not sorted: no chunk has “${sorting.sort}” so far.`);
      return read({});
    });
    if (own !== newest) return;

    render(notes, unsortedNote, tableNotes(job, answer, offset));
    list.show(answer, job.chunks.total);
    const ran = withoutKept(job, answer.chunks);
    onMean(meanSeconds(ran));
    const drawn = ran.toSorted((one, other) => one.chunk - other.chunk).slice(0, TIMELINE_CHUNKS);
    const note = `Showing ${count(drawn.length)} of the chunks in the table.`;
    const open = (number) => (location.hash = link(number));
    render(times, drawn.length < job.chunks.total && p({ class: 'note' }, note), timeline(drawn, nameOf, open));
  }

  const updateTable = throttled(loadTable, signal, 2000);
  const updateWall = throttled(loadWall, signal);
  // The rest of the page is useful without the table.
  await Promise.all([loadWall(), loadTable().catch(() => void updateTable())]);
  return () => {
    updateWall();
    updateTable();
  };
}
