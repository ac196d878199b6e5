// One job: its owner, its requested and used resources, its progress, and its chunks. For a graph: its jobs.

import { downloadUrl, getJson, getPage, mayWrite, owns, postJson } from './api.js';
import { commandLine, filledPath, INTERNAL_INPUT, jobPath, numbersOf, readBrief, showResult } from './chunk.js';
import { showChunks } from './chunks.js';
import { actionButton, attempt, confirmed, copyButton, definitions, html, render } from './element.js';
import { explain, isStalled } from './explanation.js';
import { throttled, watch } from './feed.js';
import { showGraph } from './graph.js';
import { completedChunks, isPython, jobState, progressBar, timeAgo } from './jobs.js';
import { accountName, count, duration, elapsed, plural, size, usageHours, usagePart } from './text.js';
import { STATES } from './wall.js';

const { a, code, details, div, h1, li, p, span, summary, ul } = html;

/** Number of inputs loaded at first. The rest are loaded on demand. */
const INPUTS_SHOWN = 12;
/** The view waits this long for its explanation, which would otherwise push the rest down when it arrives. */
const EXPLANATION_WAIT_MS = 1000;

/** The rate of short chunks is measured over this time, and needs this many chunks. */
const RATE_SPAN_MS = 10_000;
const RATE_CHUNKS_MIN = 20;

const jobLink = (number) => a({ href: `#/jobs/${number}` }, `${number}`);

/** Shows `each:5` as “each of 5”. */
function dependency(text, at) {
  const [kind, number, chunk] = text.split(/[:.]/);
  return [at > 0 && ', ', { ok: 'success', any: 'end', fail: 'failure', notok: 'failure or cancellation', each: 'each chunk' }[kind], ' of ', chunk !== undefined && `chunk ${chunk} of `, jobLink(number)];
}

/** With the idempotency `key`, the failed chunks run again only once, however often that is requested. */
function buttons(job, key) {
  const { chunks, number, is_held: isHeld } = job;
  const isRunning = job.exit === null;
  const what = job.jobs === null ? 'job' : 'graph';
  const cancel = async () => {
    const question = `Cancel ${what} ${number}? Results of completed chunks are kept.`;
    if (await confirmed(question, `Cancel ${what}`)) await postJson(`${jobPath(job.id)}/cancel`);
  };
  const hold = () => postJson(`${jobPath(job.id)}/${isHeld ? 'release' : 'hold'}`);
  const runFailed = async () => {
    const again = await postJson(`${jobPath(job.id)}/resubmit?state=failed`, undefined, { 'Idempotency-Key': key });
    location.hash = `#/jobs/${again.number}`;
  };
  // Only the program that submitted Python calls can receive their results.
  const canRepeat = job.jobs === null && !isPython(job);
  return [
    canRepeat && a({ class: 'button', href: `#/run?again=${number}` }, 'Submit again'),
    canRepeat && !isRunning && chunks.failed > 0 && actionButton('Run failed chunks again', runFailed),
    isRunning && actionButton(isHeld ? 'Release' : 'Hold', hold),
    isRunning && actionButton('Cancel', cancel, 'grave'),
  ];
}

const head = (job, key) => [
  h1(`${job.jobs === null ? 'Job' : 'Graph'} ${job.number} `, job.name && span({ class: 'name' }, job.name)),
  jobState(job),
  mayWrite() && owns(job) && buttons(job, key),
];

const listed = (parts) => parts.flat().filter(Boolean).join(', ');

/** The resources that each chunk requests. Only the owner of a job gets its `spec`. */
function requestText({ cpus, memory_bytes: memory, gpus, time_limit_s: time, spec }) {
  return listed([
    spec?.exclusive ? 'a whole worker' : plural(cpus, 'CPU'),
    memory > 0 && size(memory),
    gpus > 0 && plural(gpus, 'GPU'),
    time !== null && `at most ${duration(time).replace(/ 0 \w+$/, '')}`,
    spec?.resource ?? [],
    spec?.require ?? [],
    spec?.node && `on ${spec.node.join(' or ')}`,
    spec?.exclude_node && `not on ${spec.exclude_node.join(' or ')}`,
  ]);
}

/** The resources that the running chunks use, next to the requested amounts. */
function loadText({ load, chunks: { running }, cpus, memory_bytes: memory, spec }) {
  if (!load || running === 0) return false;
  return listed([
    `${load.cpus.toFixed(1)} ${spec?.exclusive ? 'CPUs' : `of ${plural(cpus * running, 'CPU')}`}`,
    size(load.memory_bytes) + (memory > 0 ? ` of ${size(memory * running)}` : ''),
  ]);
}

/** The resources that the job has held so far, and the fraction that it has used. */
function usageText({ usage }) {
  const held = (unit, hours, used) => hours > 0 && `${usageHours(hours)} ${unit} hours (${usagePart(used, hours)} used)`;
  return listed([
    held('CPU', usage.cpu_hours, usage.cpu_hours_used),
    held('GiB', usage.memory_gib_hours, usage.memory_gib_hours_used),
    usage.gpu_hours > 0 && `${usageHours(usage.gpu_hours)} GPU hours`,
  ]);
}

/**
 * Returns a function from a job's latest state to its seconds left, if they are known. Time in the queue does not count.
 * `meanSeconds` returns the mean duration of its chunks.
 */
function estimator(meanSeconds) {
  let samples = [];
  return ({ chunks: { waiting, running, finished, failed }, reused, is_held: isHeld }) => {
    const now = { at: performance.now(), ran: finished + failed - (reused ?? 0) };
    samples = running > 0 && !isHeld ? [...samples.filter(({ at }) => now.at - at < RATE_SPAN_MS), now] : [];
    if (samples.length === 0) return null;

    // The time between very short chunks exceeds their duration, so only their rate tells.
    const [first] = samples;
    const ended = now.ran - first.ran;
    const isFast = meanSeconds() !== null && meanSeconds() < 1 && ended >= RATE_CHUNKS_MIN;
    if (isFast) return ((now.at - first.at) / 1000 / ended) * (waiting + running);
    // On average, a running chunk is half done.
    return meanSeconds() && meanSeconds() * (waiting / running + 0.5);
  };
}

/** The job's command and progress. */
function progress(job, secondsLeft) {
  const { chunks } = job;
  const counts = STATES.filter((word) => chunks[word]).map((word) =>
    span(span({ class: `key ${word}` }), `${count(chunks[word])} ${word}`),
  );
  return [
    job.jobs === null && commandLine(job),
    progressBar(job),
    p({ class: 'counts' }, counts, secondsLeft > 0 && span({ class: 'quiet' }, `Estimated time left ${duration(secondsLeft)}`)),
  ];
}

/** `task` is the number of the task that the job runs, if any. */
function facts(job, task) {
  const { chunks, spec } = job;
  const isGraph = job.jobs !== null;
  // The view of a single chunk names the file in place of its log.
  const file = (path) => path && chunks.total > 1 && code(filledPath(path, { JOB: job.number }));
  return [
    definitions([
      ['Owner', accountName(job.owner)],
      ['Project', job.project],
      ['Requested per chunk', !isGraph && requestText(job)],
      ['In use now', loadText(job)],
      ['Allocated so far', usageText(job)],
      ['Tags', spec?.tag?.join(', ')],
      ['Priority', job.is_urgent ? 'urgent' : job.priority !== 0 && job.priority],
    ]),
    definitions([
      ['Submitted', timeAgo(job.submitted_at)],
      ['Started', timeAgo(job.started_at)],
      [
        job.finished_at ? 'Duration' : 'Running for',
        job.started_at && duration(elapsed(job.started_at, job.finished_at)),
      ],
      ['Output file', file(spec?.stdout)],
      ['Error file', spec?.stderr !== spec?.stdout && file(spec?.stderr)],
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
    // The stored file of a directory is a list of its files, so it has neither a link nor a size.
    const item = ({ path, file, length, is_tree: isTree }) =>
      isTree
        ? li(path === '.' || !path ? 'the working directory' : `${path}/`)
        : li(a({ href: downloadUrl(file, path.split('/').pop()), download: true }, path), ` ${size(length)}`);
    list.append(...rows.filter(({ path }) => !INTERNAL_INPUT.test(path)).map(item));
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
  if (!list.firstChild && !next) return;
  const title = next ? 'Inputs' : plural(list.children.length, 'input');
  const more = details(summary(title), list);
  more.open = !next;
  const addAll = async () => {
    while (next) next = await add(next, 1000);
  };
  more.addEventListener('toggle', () => attempt(addAll), { once: true });
  parent.append(more);
}

export async function open(main, { parts, query, signal }) {
  let job = await getJson(jobPath(parts[1]), signal);
  // A cluster without a ledger has no tasks.
  const [run] = await getJson(`/result/?job=${job.id}`, signal).catch(() => []);
  const key = crypto.randomUUID();
  /** The mean duration of the chunks that have run in this job. */
  let secondsPerChunk = null;
  const secondsLeft = estimator(() => secondsPerChunk);
  const [top, why, state, about, inputs] = [div({ class: 'head' }), div(), div(), div(), div()];
  const table = div({ id: 'results' });
  main.append(top, why, state, table, about, inputs);
  const isGraph = job.jobs !== null;
  const explained = Promise.withResolvers();
  const explainAgain = throttled(() => isGraph || explain(why, job, signal).finally(explained.resolve), signal, 2000);
  const draw = () => {
    render(top, head(job, key));
    render(state, progress(job, secondsLeft(job)));
    render(about, facts(job, run?.task_id));
    // The progress shows in the tab's title, too.
    const percent = Math.floor((100 * completedChunks(job)) / job.chunks.total);
    document.title = `${job.exit === null ? `${percent} %` : job.state} · ${isGraph ? 'Graph' : 'Job'} ${job.number} · Ziggurat`;
  };

  /** Fills the rest of the page. Returns a function that updates it, unless it updates itself. */
  async function showParts() {
    if (isGraph) return showGraph(main, why, job, signal);
    explainAgain();
    setTimeout(explained.resolve, EXPLANATION_WAIT_MS);
    await explained.promise;
    attempt(() => showInputs(inputs, job, signal));
    // A job of one chunk shows its log at once.
    if (job.chunks.total === 1) return showResult(main, job, numbersOf(job).number(0), signal);
    return showChunks(table, main, job, query, signal, (seconds) => (secondsPerChunk = seconds));
  }

  draw();
  const updateParts = await showParts();
  const summaryOf = ({ chunks, reason, is_held: isHeld }) => JSON.stringify([chunks, reason, isHeld]);
  const update = async () => {
    const before = summaryOf(job);
    job = { ...job, ...(await readBrief(job, signal)) };
    const hasChanged = summaryOf(job) !== before;
    draw();
    if (hasChanged || isStalled(job)) explainAgain();
    if (hasChanged || job.chunks.running > 0) updateParts?.();
  };
  watch(update, signal, 500);
}
