// Explains why a job waits and why its chunks have failed.

import { getJson, request } from './api.js';
import { jobPath } from './chunk.js';
import { html, render } from './element.js';
import { isPython } from './jobs.js';
import { count, duration, pairTexts, plural } from './text.js';

const { a, b, code, details, div, h2, p, pre, span, summary } = html;

/** Number of groups of failures that are not collapsed. */
const GROUPS_SHOWN = 2;
/** Number of failed chunks of a Python job whose tracebacks are shown. */
const TRACEBACKS_MAX = 5;
/** Number of bytes shown from the end of each one's standard error. */
const TAIL_SIZE = 4096;

/** Describes the job's position in the queue. */
function queueDetails({ reason, queue }) {
  if (!queue) return [];
  const { accounts_ahead: accounts, jobs_ahead: jobs, share, weight } = queue;
  const ahead = [accounts > 0 && plural(accounts, 'other account'), jobs > 0 && `${plural(jobs, 'job')} of its owner`];
  const place = accounts + jobs > 0 ? `It is behind ${ahead.filter(Boolean).join(' and ')}.` : 'It is currently first in the queue.';
  const isInLine = ['priority', 'reserved'].includes(reason);
  return [
    isInLine && `${place} Its owner has ${Math.round(100 * share)} % of recent usage, with weight ${weight}.`,
    queue.kept_worker && `${queue.kept_worker} is reserved for it while it is ahead.`,
    queue.open_ended_worker &&
      `${queue.open_ended_worker} is not reserved for it: chunks without a time limit have run there for too long.`,
    queue.capacity_in_s !== null && `Time limits will free enough resources in ${duration(queue.capacity_in_s)}, unless a new job goes first.`,
  ].filter(Boolean);
}

function reasonBox(job, explanation) {
  const isWaiting = job.exit === null;
  return p(
    { class: isWaiting ? 'reason' : 'problem' },
    b(isWaiting ? 'Waiting: ' : 'Aborted: '),
    explanation.detail,
    span({ class: 'hint' }, queueDetails(explanation).join(' ')),
  );
}

const chunkLink = (job, chunk) => a({ href: `#/jobs/${job.number}/${chunk}` }, `Chunk ${chunk}`);

function failureLine(job, group, isEstimate) {
  const { cause, count: number, message, shared, chunk, stderr_line: line, only_worker: worker } = group;
  const parameters = pairTexts(shared).join(' ');
  return p(
    b(isEstimate && 'about ', count(number), message ? ' × ' : ` failed with ${cause}`),
    message && code(message),
    parameters && [', all with ', b(parameters)],
    worker && `, all on ${worker}`,
    span({ class: 'quiet' }, ' ', message && `${cause}, `, 'e.g. ', chunkLink(job, chunk), !message && line && [': ', code(line)]),
  );
}

/** The failures of a job, most common first. Rare ones are collapsed, so that the results stay visible. */
export function failureBox(job, groups, sampled, isOpen) {
  const lines = groups.map((group) => failureLine(job, group, sampled !== null));
  const rare = lines.slice(GROUPS_SHOWN);
  return div(
    { class: 'problem failures' },
    lines.slice(0, GROUPS_SHOWN),
    rare.length > 0 && details({ open: isOpen }, summary(plural(rare.length, 'rarer error')), rare),
    sampled !== null && p({ class: 'quiet' }, `From a sample of ${count(sampled)} of the ${count(job.chunks.failed)} failed chunks.`),
  );
}

/** Returns the first chunks that exited with an error, each with the end of its standard error. */
async function loadTracebacks(job, signal) {
  const chunks = await getJson(`${jobPath(job.id)}/chunks?state=failed&limit=${TRACEBACKS_MAX}`, signal);
  const load = async ({ chunk }) => {
    const path = `${jobPath(job.id)}/chunks/${chunk}/logs?stream=stderr&tail=${TAIL_SIZE}`;
    const lines = (await (await request('GET', path, { signal })).text()).trimEnd().split('\n');
    // A Python executor process ends with a line such as `2 of 40 calls failed: ValueError: …`.
    return { chunk, summary: lines.pop(), text: lines.join('\n').trim() };
  };
  return Promise.all(chunks.filter(({ cause, stderr }) => cause === 'exit' && stderr).map(load));
}

function failedCalls(job, tracebacks) {
  const box = ({ chunk, summary, text }, at) => {
    const isRepeated = tracebacks.findIndex((other) => other.text === text) < at;
    return div({ class: 'problem' }, chunkLink(job, chunk), ': ', b(summary), text && !isRepeated && pre({ tabindex: 0 }, text));
  };
  const note = `Showing ${tracebacks.length} of the ${count(job.chunks.failed)} failed chunks.`;
  return [h2('Failed calls'), tracebacks.map(box), job.chunks.failed > tracebacks.length && p({ class: 'note' }, note)];
}

/** True if no chunk of the job runs although some wait. The reason can then change without an event of the job. */
export const isStalled = ({ chunks }) => chunks.waiting > 0 && chunks.running === 0;

/** Shows the explanation of a job in `parent`. */
export async function explain(parent, job, signal) {
  // The view of a single chunk shows its error itself.
  const hasFailures = job.chunks.failed > 0 && job.chunks.total > 1;
  const hasReason = Boolean(job.reason) || isStalled(job);
  if (!hasFailures && !hasReason) return render(parent);
  const [explanation, tracebacks] = await Promise.all([
    getJson(`${jobPath(job.id)}/explain`, signal),
    hasFailures && isPython(job) ? loadTracebacks(job, signal) : [],
  ]);
  const failures = explanation.failures.filter(({ cause }) => !(tracebacks.length && cause.startsWith('exit')));
  render(
    parent,
    hasReason && explanation.detail && reasonBox(job, explanation),
    failures.length > 0 && failureBox(job, failures, explanation.failures_sampled, parent.querySelector('details')?.open),
    tracebacks.length > 0 && failedCalls(job, tracebacks),
  );
}
