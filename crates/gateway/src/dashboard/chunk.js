// One chunk: its parameters, its exit code, its log as it is written, and its output files.

import { downloadUrl, getJson, getPage, request, urlOf } from './api.js';
import { curves } from './curves.js';
import { definitions, html, placeholder, render } from './element.js';
import { nodeNames, pause, tryStream, watch } from './feed.js';
import { isPython, stateLabel, timeAgo } from './jobs.js';
import { terminal } from './log.js';
import { gallery, isPicture, preview } from './preview.js';
import { duration, elapsed, pairTexts, size } from './text.js';
import { numbering } from './wall.js';

const { a, b, button, code, div, h1, h2, input, label, li, option, p, pre, search, section, select, ul } = html;

/** Number of bytes shown from the end of a log. */
const LOG_MAX = 256 * 1024;
/** A log scrolls automatically while its end is at most this many pixels below the visible part. */
const NEAR_END = 40;
/** Maximum number of earlier attempts to offer. */
const ATTEMPTS_MAX = 100;
/** Maximum number of files that get a preview. */
const PREVIEWS_MAX = 50;
/** Pause before a log is requested again. */
const PAUSE_MS = 1000;
/** The output with the value of a call of Python's `spawn`. */
const PYTHON_RESULT = '.ziggurat-result';
/** The causes of a failure other than the program's exit code or signal. */
const CAUSES = {
  oom: 'It ran out of memory.',
  timeout: 'It reached its time limit.',
  worker_lost: 'Its worker was lost.',
  input_missing: 'An input is missing.',
  policy: 'Its worker refused to run it, or to keep its outputs.',
};

/** The paths of the inputs that `zg` and Python add for their own use, such as the workspace. */
export const INTERNAL_INPUT = /^\.(zg|ziggurat)\//;

export const jobPath = (job) => `/api/v1/jobs/${encodeURIComponent(job)}`;

/** Reads the fields of a job that can change. */
export const readBrief = (job, signal) => getJson(`${jobPath(job.id)}?brief=1`, signal);

/** The query of each job's page as the user has left it, by the job's path in the API. */
export const jobQueries = new Map();

export const numbersOf = ({ array, chunks }) => numbering(array ?? `0-${chunks.total - 1}`);

export const isCompleted = ({ state }) => !['waiting', 'running', 'stopping'].includes(state);

/** The length in an address of the form `FILE@OFFSET+LENGTH`; 0 if there is no address. */
export const pieceLength = (address) => Number(address?.split('+')[1] ?? 0);

/** The exit code or signal of a chunk, and the cause if it was not the program itself. */
export function exitText({ cause, exit_code: exit, signal }) {
  const status = signal ? `signal ${signal}` : (exit ?? '');
  return cause && cause !== 'exit' ? [cause.replaceAll('_', ' '), status].filter(Boolean).join(', ') : `${status}`;
}

export const outputsOf = ({ outputs }) => outputs?.filter(({ name, kind }) => name !== PYTHON_RESULT && kind !== 'directory') ?? [];

export const commandLine = (job) =>
  p(isPython(job) ? ['Calls of the Python function ', code(job.name)] : code({ class: 'command' }, job.command));

/**
 * Replaces the placeholders and columns in a path on a worker's machine, as the crate `job` does. Those
 * without a value stay as they are.
 */
export function filledPath(path, placeholders, row = {}) {
  const parts = /(?<!\$\{?)(\{)?\{([^{}]+?)(?:\.(dir|name|stem)|:(\d+))?\}(\})?/g;
  return path.replace(parts, (text, open = '', name, part, width, close = '') => {
    const value = Object.hasOwn(placeholders, name)
      ? placeholders[name]?.toString().padStart(width ?? 0, '0')
      : cellPart(row, name, part);
    if (value === undefined) return text;
    return open && close ? text.slice(1, -1) : open + value + close;
  });
}

function cellPart(row, column, part) {
  if (!Object.hasOwn(row, column)) return undefined;
  const [, dir = '.', name] = /^(?:(.*)\/)?(.*)$/s.exec(row[column]);
  return { dir, name, stem: name.replace(/(?<=.)\.[^.]*$/, '') }[part] ?? row[column];
}

function failure({ state, cause, exit_code: exit, signal }) {
  const status = signal ? `It was killed by signal ${signal}.` : `It exited with code ${exit}.`;
  return state === 'failed' && p({ class: 'problem' }, b('Failed: '), CAUSES[cause] ?? status);
}

/** The stream that is shown until the user chooses one: the one with the error, or else one with output. */
function firstStream({ spec }, { state, stdout, stderr }) {
  if (state === 'failed' && (stderr || spec?.stderr)) return 'stderr';
  return stderr && !stdout && !spec?.stdout ? 'stderr' : 'stdout';
}

const isAtEnd = (log) => log.scrollHeight - log.scrollTop - log.clientHeight < NEAR_END;

/**
 * Streams the end of the log at `url` into the element `log` and its `screen`. Calls `onCut` once more than `LOG_MAX` bytes have
 * been received.
 */
async function follow(log, screen, url, onCut, signal) {
  const { body } = await request('GET', `${url}&tail=${LOG_MAX}`, { signal });
  // After an interruption the log is sent again from the start, so keep the user's scroll position.
  let scrollTop = isAtEnd(log) ? null : log.scrollTop;
  const [reader, decoder] = [body.getReader(), new TextDecoder()];
  let received = 0;
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    if (received === 0) screen.clear();
    const scrollsAlong = scrollTop === null && isAtEnd(log);
    screen.write(decoder.decode(piece.value, { stream: true }));
    received += piece.value.length;
    if (received >= LOG_MAX) onCut();
    if (scrollsAlong) log.scrollTop = log.scrollHeight;
    if (scrollTop !== null) log.scrollTop = scrollTop;
    if (log.scrollTop > scrollTop - 1) scrollTop = null;
  }
}

function fileList(job, chunk) {
  const item = ({ name, file, length }) =>
    li(file ? a({ href: downloadUrl(file, name.split('/').pop()), download: true }, name) : name, ` ${size(length)}`);
  const logs = ['stdout', 'stderr'].map((stream) => {
    const length = pieceLength(chunk[stream]);
    return length > 0 && item({ name: `${job.number}.${chunk.chunk}.${stream}`, file: chunk[stream], length });
  });
  const unknown = 'Output files cannot be listed: storage is not responding.';
  const outputs = outputsOf(chunk);
  return [
    ul({ class: 'files' }, logs, chunk.outputs ? outputs.map(item) : li(unknown)),
    gallery(outputs),
    outputs.filter((output) => output.file && !isPicture(output)).slice(0, PREVIEWS_MAX).map(preview),
  ];
}

/** The parameters of the chunk with this index. */
async function parametersOf(job, index, signal) {
  const { columns, rows } = await getJson(`${jobPath(job.id)}/table?offset=${index}&count=1&latest=none`, signal);
  const names = columns.filter(({ kind }) => kind === 'parameter').map(({ name }) => name);
  return Object.fromEntries(names.map((name) => [name, rows[0]?.[name]]));
}

/** Shows the result and log of chunk `number` in `main` and keeps them up to date; calls `onChange` with the chunk. */
export async function showResult(main, job, number, signal, onChange = () => {}) {
  const numbers = numbersOf(job);
  const index = numbers.index(number);
  const nameOf = await nodeNames(signal);
  const after = index > 0 ? `&after=${numbers.number(index - 1)}` : '';
  const loadFirst = async (list) => (await getPage(`${jobPath(job.id)}/${list}?limit=1${after}`, signal)).rows[0];

  const row = job.spec?.table ? await parametersOf(job, index, signal) : {};
  let chunk = await loadFirst('chunks');
  let [stream, hasChosen] = [firstStream(job, chunk), false];
  let reading = new AbortController();
  const [result, files, fileNote, tabs] = [div(), div({ class: 'outputs' }), div(), div({ role: 'group', 'aria-label': 'Stream' })];
  const cutNote = p({ class: 'note', hidden: true });
  const log = pre({ tabindex: 0, role: 'region', 'aria-label': 'Log' });
  const screen = terminal(log, LOG_MAX);
  const find = input({ type: 'search', placeholder: 'Show lines with…', 'aria-label': 'Search the log' });
  find.oninput = () => screen.search(find.value);
  /** The attempt whose log is shown; `null` = the last one. */
  let attempt = null;
  const attempts = div();
  let drawnFiles = null;
  const head = div({ class: 'head' }, h2('Log'), tabs, attempts, search(find));
  const learning = curves(jobPath(job.id), signal);
  main.append(result, learning.element, section(head, fileNote, cutNote, log), files);

  /** Names the file on the worker's machine that gets the stream, if there is one. */
  function drawFileNote() {
    const path = job.spec?.[stream];
    const number = attempt ?? chunk.attempt;
    // The worker fills in its name without its owner.
    const node = chunk.node && !attempt ? nameOf(chunk.node).replace(/^[^/]*\//, '') : null;
    const placeholders = {
      '#': chunk.chunk,
      'zg.job': job.number,
      'zg.attempt': number,
      'zg.restarts': number - 1,
      'zg.node': node,
      'zg.dollar': '$',
      'zg.brace': '{',
    };
    placeholders['zg.chunk_id'] = job.number + 1 + numbersOf(job).index(chunk.chunk);
    const name = path && code(filledPath(path, placeholders, row));
    const what = stream === 'stdout' ? 'Standard output' : 'Standard error';
    render(fileNote, path && p({ class: 'reason' }, `${what} goes to the file `, name, node && ` on ${node}`));
    // The worker's own messages are still in the log.
    log.hidden = Boolean(path) && !chunk[stream];
    find.parentElement.hidden = log.hidden;
  }

  function draw() {
    onChange(chunk);
    render(
      result,
      failure(chunk),
      definitions([
        ['Parameters', pairTexts(row).join(', ')],
        ['Exit', exitText(chunk)],
        ['Node', chunk.node && a({ href: `#/nodes/${encodeURIComponent(nameOf(chunk.node))}` }, nameOf(chunk.node))],
        ['Container runtime', chunk.executor !== 'process' && chunk.executor],
        ['CPU time', chunk.cpu_us !== null && duration(chunk.cpu_us / 1e6)],
        ['Memory', chunk.max_rss_bytes && size(chunk.max_rss_bytes)],
        ['In use now', chunk.load && `${chunk.load.cpus.toFixed(1)} CPUs, ${size(chunk.load.memory_bytes)}`],
        ['Attempt', chunk.attempt > 1 && chunk.attempt],
      ]),
    );
    // Drawing the files again would close their previews.
    const listed = JSON.stringify([chunk.outputs, chunk.stdout, chunk.stderr]);
    if (listed !== drawnFiles) render(files, fileList(job, chunk));
    drawnFiles = listed;
    learning.show([{ ...chunk, name: `chunk ${chunk.chunk}` }]);
    drawFileNote();
    const last = chunk.attempt;
    if (last > 1 && attempts.dataset.last !== `${last}`) {
      attempts.dataset.last = last;
      const choose = ({ target }) => {
        attempt = Number(target.value) || null;
        showLog();
      };
      const earlier = Array.from({ length: last - 1 }, (_, at) => last - 1 - at).slice(0, ATTEMPTS_MAX);
      const options = earlier.map((number) => option({ value: number, selected: number === attempt }, `Attempt ${number}`));
      const all = select({ onchange: choose }, option({ value: '' }, `Attempt ${last}`), options);
      attempts.replaceChildren(label('Attempt ', all));
    }
    render(
      tabs,
      ['stdout', 'stderr'].map((name) => {
        const choose = () => {
          [stream, hasChosen] = [name, true];
          showLog();
        };
        return button({ type: 'button', 'aria-pressed': `${name === stream}`, onclick: choose }, name);
      }),
    );
  }

  async function showLog(isLastTry = false) {
    reading.abort();
    reading = new AbortController();
    draw();
    screen.clear();
    cutNote.hidden = true;
    log.dataset.empty = isCompleted(chunk) ? 'No output.' : 'No output yet.';
    const either = AbortSignal.any([signal, reading.signal]);
    const ofAttempt = attempt ? `&attempt=${attempt}` : '';
    const url = `${jobPath(job.id)}/chunks/${chunk.chunk}/logs?stream=${stream}${ofAttempt}`;
    const name = `${job.number}.${chunk.chunk}.${stream}`;
    const onCut = () => {
      cutNote.hidden = false;
      render(cutNote, `Showing the last ${size(LOG_MAX)}. `, a({ href: urlOf(url), download: name }, 'Download all'));
    };
    const streamLog = (visible) => follow(log, screen, `${url}&follow=1`, onCut, visible);
    const read = async () => {
      // A window that gets no stream reads the log again and again.
      while (!(await tryStream(streamLog, either))) {
        const isLast = attempt || isCompleted(chunk);
        await follow(log, screen, url, onCut, either);
        if (isLast) return;
        await pause(PAUSE_MS);
      }
    };
    await read().catch((error) => {
      if (either.aborted) return;
      screen.clear();
      screen.write(error.message);
      if (attempt) return;
      // Either the chunk runs again with different output, or it was completed just when the connection broke.
      if (!isCompleted(chunk) || !isLastTry) setTimeout(() => either.aborted || showLog(isCompleted(chunk)), PAUSE_MS);
    });
  }

  const update = async () => {
    if (isCompleted(chunk) && chunk.outputs) return;
    chunk = await loadFirst('chunks');
    if (!hasChosen && stream !== firstStream(job, chunk)) {
      stream = firstStream(job, chunk);
      showLog();
    }
    draw();
    if (isCompleted(chunk) && !log.firstChild) log.dataset.empty = 'No output.';
  };
  watch(update, signal, 500);
  showLog();
}

export async function open(main, { parts, signal }) {
  const job = await getJson(jobPath(parts[1]), signal);
  const numbers = numbersOf(job);
  const index = numbers.index(Number(parts[2]));
  if (index < 0) return main.append(placeholder(`Job ${job.number} has no chunk ${parts[2]}.`));
  const head = div();
  main.append(head);
  // The job may be removed, or no longer be shared.
  watch(() => readBrief(job, signal), signal, 2000);
  const link = (label, number) =>
    number !== undefined && a({ class: 'button', href: `#/jobs/${job.number}/${number}` }, label);
  await showResult(main, job, Number(parts[2]), signal, (chunk) =>
    render(
      head,
      div(
        { class: 'head' },
        h1(a({ href: `#/jobs/${job.number}${jobQueries.get(jobPath(job.id)) ?? ''}` }, `Job ${job.number}`), ` chunk ${chunk.chunk}`),
        stateLabel(chunk.state),
        link('Previous', numbers.number(index - 1)),
        link('Next', numbers.number(index + 1)),
      ),
      commandLine(job),
      chunk.started_at &&
        p(
          'Started ',
          timeAgo(chunk.started_at),
          `, ${isCompleted(chunk) ? 'took' : 'running for'} `,
          duration(elapsed(chunk.started_at, chunk.finished_at)),
        ),
    ),
  );
}
