// The list of jobs, newest first, with a search. The jobs of a graph appear here only as search results.

import { getJson, owns } from './api.js';
import { attempt, html, placeholder, render, stretched, svg, table } from './element.js';
import { feed, throttled, watch } from './feed.js';
import { JobSearch } from './search.js';
import { accountName, ago, count, duration, elapsed, localTime, plural } from './text.js';

const { a, code, div, h1, input, option, p, search, select, span, time } = html;

const ROWS = 100;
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

export const jobState = (job) => [stateLabel(job.state), job.is_held && job.exit === null && [' ', stateLabel('held')]];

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
      // The job may have been removed meanwhile.
      const explanation = await getJson(`/api/v1/jobs/${id}/explain`, signal).catch(() => ({}));
      found.set(id, explanation.detail);
    }
    reasons = found;
    if (found.size) draw();
  }, signal, 3000);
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
    ['State', jobState],
    ['Progress', progressOf, 'progress'],
    ['Completed', completed, 'number'],
    ['Duration', (job) => job.started_at && duration(elapsed(job.started_at, job.finished_at)), 'number'],
    ['Submitted', (job) => timeAgo(job.submitted_at), 'number'],
  ];
  return table(label, columns, jobs, (job) => `job-${job.number}`);
}

/** Selects the jobs that have this state and match all words of `text`. */
function jobFilter(text, state) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const matchesAs = (job, jobState, hasFailures) => {
    if (state ? jobState !== state : !words.length && job.graph !== null) return false;
    const fields = [job.number, job.id, job.name, job.command, accountName(job.owner), jobState, hasFailures ? 'failed' : ''];
    const searched = fields.join(' ').toLowerCase();
    return words.every((word) => searched.includes(word));
  };

  const matches = (job) => matchesAs(job, job.state, job.chunks.failed > 0);
  const mayMatch = (job) => (job.exit === null ? STATES.some((later) => matchesAs(job, later, true)) : matches(job));
  return { matches, mayMatch };
}

/** A search for the newest jobs and graphs of the caller's account. */
export const myJobs = (countMax) => new JobSearch(jobFilter(''), countMax, { isMine: true });

export async function open(main, { query, signal }) {
  let before = Number(query.get('before')) || undefined;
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
  let searching = new AbortController();
  const draw = () => {
    const isFiltered = field.value || choice.value || before;
    render(list, jobs.length || !isFiltered ? jobTable(jobs) : placeholder('No matching jobs.'));
  };
  const showProgress = (found, searched) => {
    jobs = found;
    render(list, jobs.length > 0 && jobTable(jobs));
    render(pages, p({ role: 'status' }, `Searched ${count(searched)} jobs…`));
  };

  async function startSearch() {
    searching.abort();
    searching = new AbortController();
    const either = AbortSignal.any([signal, searching.signal]);
    const jobSearch = new JobSearch(jobFilter(field.value, choice.value), ROWS, { before });

    // The link to the next page is drawn with the rows, so that it always continues after the last one.
    const load = async (onPage) => {
      const found = await jobSearch.read(either, onPage);
      jobs = found.jobs;
      draw();
      const link = (label, number) => a({ class: 'button', href: addressOf(number) }, label);
      render(pages, before && link('Newest'), found.hasMore && link('Older', jobs.at(-1).number));
    };
    await load(showProgress).finally(() => watch(load, either));
  }

  const restart = () => {
    before = undefined;
    history.replaceState(null, '', addressOf());
    attempt(startSearch);
  };
  let typingTimer = 0;
  field.oninput = () => {
    clearTimeout(typingTimer);
    typingTimer = setTimeout(restart, 200);
  };
  choice.onchange = restart;
  await startSearch();
  watchReasons(() => jobs, draw, signal);
}
