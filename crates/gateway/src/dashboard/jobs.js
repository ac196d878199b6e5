// The list of jobs, newest first, with a search. The jobs of a graph appear here only as search results.

import { getJson, getPage, owns } from './api.js';
import { html, oncePerFrame, placeholder, render, stretched, svg, table } from './element.js';
import { beforeEvents, feed, throttled } from './feed.js';
import { accountName, ago, count, duration, elapsed, localTime, plural } from './text.js';

const { a, code, div, h1, input, option, p, search, select, span, time } = html;

const ROWS = 100;
/** Rows per request during a search. It is large because most rows will not match. */
const SEARCHED_ROWS = 1000;
/** Number of waiting jobs in a list whose reasons are requested. */
const REASONS_MAX = 10;
/** The states shown in a progress bar, in order. Its background stands for waiting chunks. */
const BAR_STATES = ['finished', 'running', 'failed', 'aborted', 'canceled'];

/** The states of a job. */
const STATES = ['waiting', 'running', 'stopping', 'finished', 'failed', 'canceled', 'aborted'];

/** A bar with the share of each chunk state. */
export function progressBar({ chunks }) {
  const states = BAR_STATES.filter((state) => chunks[state]);
  let from = 0;
  const parts = states.map((state) => {
    // One failed chunk in a million stays visible.
    const width = Math.max((100 * chunks[state]) / chunks.total, 0.8);
    from += width;
    return svg.rect({ class: state, x: (from - width).toFixed(2), width: width.toFixed(2), height: 1 });
  });
  const label = states.map((state) => `${count(chunks[state])} ${state}`).join(', ');
  return svg.svg({ ...stretched(100, 1, label || 'waiting'), class: 'bar' }, parts);
}

export const stateLabel = (word) => span({ class: `state ${word}` }, word);

export const timeAgo = (at) => (at ? time({ datetime: at, title: localTime(at) }, ago(elapsed(at))) : '');

export const completedChunks = ({ chunks }) => chunks.total - chunks.waiting - chunks.running;

function completed(job) {
  const { chunks } = job;
  const done = completedChunks(job);
  return [
    count(done),
    done < chunks.total && ` / ${count(chunks.total)}`,
    chunks.failed > 0 && [', ', span({ class: 'bad' }, `${count(chunks.failed)} failed`)],
  ];
}

/** True for a job of Python's `Executor` or `spawn`, whose command only starts our code: see `command` in shipping.py. */
export const isPython = ({ command }) => command.includes("-c import os,sys; sys.path.insert(0,os.environ['ZG_INPUT_DIR']");

/** The jobs of other accounts are listed without name and command, and cannot be opened unless they are shared. */
const isPrivate = (job) => !owns(job) && !job.name && !job.command;

function commandOf(job) {
  if (isPrivate(job)) return span({ class: 'quiet' }, 'private');
  const name = job.name && [span({ class: 'name' }, job.name), ' '];
  if (job.jobs !== null) return [name, `graph of ${plural(job.jobs, 'job')}`];
  return [name, isPython(job) ? 'Python calls' : code(job.command)];
}

/** The reasons of waiting jobs, by their UUIDs. */
let reasons = new Map();

/** Keeps the reasons for waiting up to date. `listed` returns the jobs in a table, and `draw` shows that table. */
export function watchReasons(listed, draw, signal) {
  const load = throttled(async () => {
    const waiting = listed().filter((job) => job.state === 'waiting' && job.jobs === null && !isPrivate(job));
    const found = new Map();
    for (const { id } of waiting.slice(0, REASONS_MAX)) {
      found.set(id, (await getJson(`/api/v1/jobs/${id}/explain`, signal)).detail);
    }
    reasons = found;
    if (found.size) draw();
  }, 3000);
  feed.addEventListener('status', load, { signal });
  load();
}

/** A job that has not started shows the first clause of its reason in place of an empty bar. */
function progressOf(job) {
  const reason = job.state === 'waiting' && (reasons.get(job.id) ?? job.reason);
  return reason ? span({ title: reason }, reason.split(/[.;] /)[0]) : progressBar(job);
}

export function jobTable(jobs, label = 'Jobs, newest first') {
  if (!jobs.length) return placeholder('No jobs yet. Submit one with “Run”, or from a shell:', 'zg submit -- echo hi');
  const columns = [
    ['Job', (job) => (isPrivate(job) ? `${job.number}` : a({ href: `#/jobs/${job.number}` }, `${job.number}`)), 'number'],
    ['Command', commandOf, 'wide'],
    ['Owner', (job) => accountName(job.owner)],
    ['State', (job) => stateLabel(job.state)],
    ['Progress', progressOf, 'progress'],
    ['Completed', completed, 'number'],
    ['Duration', (job) => job.started_at && duration(elapsed(job.started_at, job.finished_at)), 'number'],
    ['Submitted', (job) => timeAgo(job.submitted_at), 'number'],
  ];
  return table(label, columns, jobs, (job) => `job-${job.number}`);
}

/** Inserts or replaces a job in a list that is sorted newest first. */
export function insertJob(jobs, job) {
  const at = jobs.findIndex(({ number }) => number <= job.number);
  if (at < 0) jobs.push(job);
  else jobs.splice(at, jobs[at].number === job.number ? 1 : 0, job);
}

/** Returns a function that tests whether a job has this state and matches all words of `text`. */
function matcher(text, state) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  return (job) => {
    if (state ? job.state !== state : !words.length && job.graph !== null) return false;
    const failed = job.chunks.failed > 0 ? 'failed' : '';
    const fields = [job.number, job.id, job.name, job.command, accountName(job.owner), job.state, failed];
    const searched = fields.join(' ').toLowerCase();
    return words.every((word) => searched.includes(word));
  };
}

/**
 * Finds the newest `countMax` jobs that match, older than job `before` (0 = all). Calls `onPage` with those found so far, the
 * count of jobs searched, and whether there are more. `more` has further parameters of the request.
 */
async function find(matches, before, countMax, signal, onPage = () => {}, more = '') {
  const found = [];
  let [searched, next, limit] = [0, before, countMax];
  do {
    const after = next ? `&after=${next}` : '';
    const page = await getPage(`/api/v1/jobs?last=1&limit=${limit}${after}${more}`, signal);
    [next, limit] = [page.next, SEARCHED_ROWS];
    searched += page.rows.length;
    found.push(...page.rows.filter(matches));
    onPage(found.slice(0, countMax), searched, Boolean(next));
  } while (next && found.length < countMax);
  return { jobs: found.slice(0, countMax), hasMore: Boolean(next) || found.length > countMax };
}

/** The newest jobs and graphs of the caller's account. */
export const myJobs = async (countMax, signal) => (await find(matcher(''), 0, countMax, signal, undefined, '&mine=1')).jobs;

export async function open(main, { query, signal }) {
  let before = Number(query.get('before')) || 0;
  const [list, pages] = [div(), div({ class: 'pages' })];
  const field = input({
    type: 'search',
    'aria-label': 'Search jobs',
    placeholder: 'Search by name, command or owner',
    value: query.get('q') ?? '',
  });
  const choice = select(
    { 'aria-label': 'State' },
    option({ value: '' }, 'All states'),
    STATES.map((state) => option({ value: state, selected: state === query.get('state') }, state)),
  );
  main.append(div({ class: 'head' }, h1('Jobs'), choice, search(field)), list, pages);

  const addressOf = (number) => {
    const wanted = { q: field.value.trim(), state: choice.value, before: number };
    const parameters = Object.entries(wanted).filter(([, value]) => value);
    return parameters.length ? `#/jobs?${new URLSearchParams(parameters)}` : '#/jobs';
  };
  let jobs = [];
  let loading = new AbortController();
  const draw = () => {
    const isFiltered = field.value || choice.value || before;
    render(list, jobs.length || !isFiltered ? jobTable(jobs) : placeholder('No matching jobs.'));
  };
  const drawSoon = oncePerFrame(draw);

  async function load() {
    loading.abort();
    const own = (loading = new AbortController());
    const isSearch = field.value.trim() || choice.value;
    const either = AbortSignal.any([signal, own.signal]);
    const onPage = (found, searched, hasMore) => {
      jobs = found;
      if (jobs.length || !hasMore) draw();
      if (isSearch) render(pages, p({ role: 'status' }, `Searched ${count(searched)} jobs…`));
    };
    const finding = beforeEvents(find(matcher(field.value, choice.value), before, ROWS, either, onPage));
    const { hasMore } = await finding.catch((error) => {
      // Ignore the error if a later load has replaced this one.
      if (own === loading) throw error;
      return {};
    });
    if (own !== loading) return;
    const link = (label, number) => a({ class: 'button', href: addressOf(number) }, label);
    render(pages, before > 0 && link('Newest'), hasMore && link('Older', jobs.at(-1)?.number));
  }
  const reload = throttled(load);

  function onJobs(changed) {
    const matches = matcher(field.value, choice.value);
    for (const job of changed) {
      const at = jobs.findIndex(({ number }) => number === job.number);
      if (at >= 0 && !matches(job)) jobs.splice(at, 1);
      else if (at >= 0 || (!before && job.number > (jobs[0]?.number ?? 0) && matches(job))) insertJob(jobs, job);
    }
    jobs.length = Math.min(jobs.length, ROWS);
    drawSoon();
    // A graph's progress depends on its jobs, so reload when one of them changes.
    if (changed.some(({ graph }) => graph !== null)) reload();
  }

  const restart = () => {
    before = 0;
    history.replaceState(null, '', addressOf());
    load().catch(() => {});
  };
  let typingTimer = 0;
  field.oninput = () => {
    clearTimeout(typingTimer);
    typingTimer = setTimeout(restart, 200);
  };
  choice.onchange = restart;
  feed.addEventListener('job', ({ detail }) => onJobs([detail]), { signal });
  feed.addEventListener('jobs', ({ detail }) => onJobs(detail.toReversed()), { signal });
  feed.addEventListener('refresh', () => load().catch(() => {}), { signal });
  await load();
  watchReasons(() => jobs, drawSoon, signal);
}
