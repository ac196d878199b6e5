// One job: its progress, its chunks as a wall of bricks, a timeline, and the results. For a graph: its jobs.

import { downloadUrl, getJson, getPage, postJson, request, urlOf } from './api.js';
import { exitText, isCompleted, jobPath, numbersOf, pieceLength, showResult } from './chunk.js';
import { attempt, confirmed, copyButton, definitions, html, pageLinks, render, table } from './element.js';
import { beforeEvents, feed, nodeNames, throttled } from './feed.js';
import { showGraph } from './graph.js';
import { completedChunks, progressBar, stateLabel, timeAgo } from './jobs.js';
import { gallery } from './preview.js';
import { count, duration, elapsed, plural, size, usageHours, usagePart } from './text.js';
import { timeline } from './timeline.js';
import { STATES, wall } from './wall.js';

const { a, button, code, details, div, h1, h2, li, p, section, span, summary, ul } = html;

const TIMELINE_CHUNKS = 1000;
/** Maximum number of links to failed chunks above the results. */
const FAILED_LINKS = 12;
/** Number of inputs loaded at first. The rest are loaded on demand. */
const INPUTS_SHOWN = 12;

/** Why the job waits, and what its failed chunks have in common. */
const explanation = ({ detail, failures }) => [
  detail && p({ class: 'note' }, detail),
  failures.map(({ cause, count: number, stderr_line: line }) =>
    p({ class: 'note' }, `${plural(number, 'chunk')} failed with ${cause}`, line && [': ', code(line)]),
  ),
];

const jobLink = (number) => a({ href: `#/jobs/${number}` }, `${number}`);

/** Shows `each:5` as “each of 5”. */
function dependency(text, at) {
  const [kind, number] = text.split(':');
  return [at > 0 && ', ', { ok: 'success', any: 'end', fail: 'failure', each: 'each chunk' }[kind], ' of ', jobLink(number)];
}

/** `task` is the number of the task that the job runs, if any. */
function head(job, task) {
  const { chunks, number } = job;
  const done = completedChunks(job);
  const isRunning = job.exit === null;
  const isGraph = job.jobs !== null;
  const what = isGraph ? 'graph' : 'job';
  const cancel = async () => {
    const question = `Cancel ${what} ${number}? Results of completed chunks are kept.`;
    if (await confirmed(question, `Cancel ${what}`)) await attempt(() => postJson(`${jobPath(job.id)}/cancel`));
  };
  const isHeld = job.reason === 'held';
  const hold = () => attempt(() => postJson(`${jobPath(job.id)}/${isHeld ? 'release' : 'hold'}`));
  const runFailed = () =>
    attempt(async () => {
      const again = await postJson(`${jobPath(job.id)}/resubmit?state=failed`);
      location.hash = `#/jobs/${again.number}`;
    });
  const counts = STATES.filter((word) => chunks[word]).map((word) =>
    span(span({ class: `key ${word}` }), `${count(chunks[word])} ${word}`),
  );
  return [
    div(
      { class: 'head' },
      h1(`${isGraph ? 'Graph' : 'Job'} ${number} `, job.name && span({ class: 'name' }, job.name)),
      stateLabel(job.state),
      !isGraph && a({ class: 'button', href: `#/run?again=${number}` }, 'Submit again'),
      !isGraph && !isRunning && chunks.failed > 0 && button({ type: 'button', onclick: runFailed }, 'Run failed chunks again'),
      isRunning && button({ type: 'button', onclick: hold }, isHeld ? 'Release' : 'Hold'),
      isRunning && button({ type: 'button', class: 'grave', onclick: cancel }, 'Cancel'),
    ),
    !isGraph && p(code({ class: 'command' }, job.command)),
    progressBar(job),
    p({ class: 'counts' }, counts),
    definitions([
      ['Submitted', timeAgo(job.submitted_at)],
      ['Started', timeAgo(job.started_at)],
      [
        job.finished_at ? 'Duration' : 'Running for',
        job.started_at && duration(elapsed(job.started_at, job.finished_at)),
      ],
      [
        'Estimated time left',
        isRunning && done > 0 && duration((elapsed(job.started_at) * (chunks.total - done)) / done),
      ],
      ['Project', job.project],
      [
        'Usage',
        job.usage.cpu_hours > 0 &&
          `${usageHours(job.usage.cpu_hours)} CPU hours, ${usagePart(job.usage.cpu_hours_used, job.usage.cpu_hours)} used`,
      ],
      ['Run of', task && a({ href: `#/tasks/${task}` }, `task ${task}`)],
      ['Part of graph', job.graph !== null && jobLink(job.graph)],
      ['Starts after', job.after.length > 0 && job.after.map(dependency)],
      ['UUID', [code(job.id), ' ', copyButton(job.id)]],
    ]),
  ];
}

/** Appends download links for the job's input files to `parent`. */
async function showInputs(parent, job, signal) {
  const list = ul({ class: 'files' });
  /** Adds a page of inputs to the list and returns the `after` of the next one. */
  const add = async (after, limit) => {
    const query = after ? `&after=${encodeURIComponent(after)}` : '';
    const { rows, next } = await getPage(`${jobPath(job.id)}/inputs?limit=${limit}${query}`, signal);
    // The stored file of a directory is a list of its files, so it has no link.
    const item = ({ path, file, length, is_tree: isTree }) =>
      li(
        isTree ? `${path}/` : a({ href: downloadUrl(file, path.split('/').pop()), download: true }, path),
        ` ${size(length)}`,
      );
    list.append(...rows.map(item));
    return next;
  };
  let next;
  try {
    next = await add(null, INPUTS_SHOWN);
  } catch (error) {
    // The job may have been removed meanwhile.
    if (error.status === 404) return;
    throw error;
  }
  if (!list.firstChild) return;
  const title = next ? `More than ${INPUTS_SHOWN} inputs` : plural(list.children.length, 'input');
  const more = details(summary(title), list);
  more.open = !next;
  const addAll = async () => {
    while (next) next = await add(next, 1000);
  };
  more.addEventListener('toggle', () => attempt(addAll), { once: true });
  parent.append(more);
}

function chunkTable(chunks, link, nameOf) {
  const output = ({ stdout, stderr, outputs }) => {
    const bytes = pieceLength(stdout) + pieceLength(stderr);
    // `outputs` is null while storage cannot list them.
    const files = outputs ? outputs.length > 0 && plural(outputs.length, 'file') : 'files';
    return [bytes > 0 && size(bytes), files].filter(Boolean).join(', ');
  };
  const columns = [
    ['Chunk', ({ chunk }) => a({ href: link(chunk) }, `${chunk}`), 'number'],
    [
      'State',
      (chunk) => [stateLabel(chunk.state), chunk.attempt > 1 && span({ class: 'quiet' }, ` attempt ${chunk.attempt}`)],
    ],
    ['Exit', exitText, 'number'],
    ['Node', ({ node }) => nameOf(node)],
    ['Started', (chunk) => timeAgo(chunk.started_at), 'number'],
    ['Duration', (chunk) => chunk.started_at && duration(elapsed(chunk.started_at, chunk.finished_at)), 'number'],
    ['CPU time', (chunk) => chunk.cpu_us !== null && duration(chunk.cpu_us / 1e6), 'number'],
    ['Memory', (chunk) => chunk.max_rss_bytes !== null && size(chunk.max_rss_bytes), 'number'],
    ['Output', output, 'number'],
  ];
  return table('Results', columns, chunks, ({ chunk }) => `chunk-${chunk}`);
}

/** Shows the job's chunks in `main` and returns a function that updates them. */
async function showChunks(main, job, after, signal) {
  const nameOf = await nodeNames(signal);
  const numbers = numbersOf(job);
  const link = (number) => `#/jobs/${job.number}/${number}`;
  const bricks = wall(numbers, link, signal);
  const [failed, times, list, pictures] = [div(), div(), div(), div()];
  main.append(
    section(h2('Chunks'), bricks.element, failed),
    section(h2('Timeline'), times),
    section(
      { id: 'results' },
      div({ class: 'head' }, h2('Results'), a({ class: 'button', href: urlOf(`${jobPath(job.id)}/results`) }, 'Download all files')),
      pictures,
      list,
    ),
  );

  const loadWall = async () => {
    const response = await request('GET', `${jobPath(job.id)}/states`, { signal });
    const states = new Uint8Array(await response.arrayBuffer());
    bricks.show(states);
    const found = [];
    const next = (from) => states.indexOf(STATES.indexOf('failed'), from);
    for (let at = next(0); at >= 0 && found.length <= FAILED_LINKS; at = next(at + 1)) found.push(numbers.number(at));
    const links = found.slice(0, FAILED_LINKS).map((number) => [' ', a({ href: link(number) }, `${number}`)]);
    render(failed, links.length > 0 && p({ class: 'note' }, 'Failed:', links, found.length > FAILED_LINKS && ' …'));
  };
  /** Returns a function that loads a page of chunks and passes it to `use`. It does nothing once all are completed. */
  const chunkLoader = (limit, from, use) => {
    let isDone = false;
    return async () => {
      if (isDone) return;
      const query = `limit=${limit}${from ? `&after=${from}` : ''}`;
      const { rows, next } = await getPage(`${jobPath(job.id)}/chunks?${query}`, signal);
      isDone = rows.every((chunk) => isCompleted(chunk) && chunk.outputs);
      use(rows, next);
    };
  };
  const loadTimeline = chunkLoader(TIMELINE_CHUNKS, null, (rows, next) => {
    const open = (number) => (location.hash = link(number));
    const note = next && p({ class: 'note' }, `Showing the first ${count(rows.length)} chunks.`);
    render(times, note, timeline(rows, nameOf, open));
  });
  const loadList = chunkLoader(100, after, (rows, next) => {
    render(list, chunkTable(rows, link, nameOf), pageLinks(`jobs/${job.number}`, after, next));
    const named = ({ chunk, outputs }) => outputs?.map((output) => ({ ...output, name: `${chunk}/${output.name}` })) ?? [];
    render(pictures, gallery(rows.flatMap(named)));
  });
  await Promise.all([loadWall(), loadTimeline(), loadList()]);
  const loaders = [throttled(loadWall), throttled(loadTimeline, 4000), throttled(loadList, 2000)];
  return () => loaders.forEach((load) => load());
}

export async function open(main, { parts, query, signal }) {
  let job = await getJson(jobPath(parts[1]), signal);
  // A cluster without a ledger has no tasks.
  const [run] = await getJson(`/result/?job=${job.id}`, signal).catch(() => []);
  let updateChunks = null;
  /** The chunk counts at the last update of the chunks. */
  let counts = JSON.stringify(job.chunks);
  const [top, why, inputs] = [div(), div(), div()];
  main.append(top, why, inputs);
  const isGraph = job.jobs !== null;
  const explain = throttled(async () => {
    if (isGraph) return;
    const isClear = job.chunks.failed === 0 && (job.chunks.waiting === 0 || job.chunks.running > 0) && !job.reason;
    render(why, !isClear && explanation(await getJson(`${jobPath(job.id)}/explain`, signal)));
  }, 2000);
  const draw = () => {
    render(top, head(job, run?.task_id));
    // The progress shows in the tab's title, too.
    const percent = Math.floor((100 * completedChunks(job)) / job.chunks.total);
    document.title = `${job.exit === null ? `${percent} %` : job.state} · ${isGraph ? 'Graph' : 'Job'} ${job.number} · Ziggurat`;
  };
  const onJob = (changed) => {
    job = changed;
    draw();
    explain();
    if (!updateChunks || JSON.stringify(job.chunks) === counts) return;
    counts = JSON.stringify(job.chunks);
    updateChunks();
  };
  const load = throttled(() => beforeEvents(getJson(jobPath(job.id), signal).then(onJob)));
  feed.addEventListener('job', ({ detail }) => detail.id === job.id && onJob(detail), { signal });
  if (isGraph) feed.addEventListener('job', ({ detail }) => detail.graph === job.number && load(), { signal });
  feed.addEventListener('jobs', () => job.exit === null && load(), { signal });
  feed.addEventListener('refresh', load, { signal });
  feed.addEventListener('status', () => job.exit === null && draw(), { signal });

  draw();
  if (isGraph) return showGraph(main, job, signal);
  explain();
  attempt(() => showInputs(inputs, job, signal));
  // A job of one chunk shows its log at once.
  if (job.chunks.total === 1) return showResult(main, job, numbersOf(job).number(0), signal);
  updateChunks = await showChunks(main, job, query.get('after'), signal);
  onJob(job);
}
