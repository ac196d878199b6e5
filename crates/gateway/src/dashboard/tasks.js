// Tasks, which are registered container images, and their runs. A run is a job, and is shown on the page of that job.

import { caller, getJson, getPage, mayAdminister, mayWrite, postJson, request } from './api.js';
import { attempt, confirmed, definitions, formRow, html, pageLinks, placeholder, render, table } from './element.js';
import { watch } from './feed.js';
import { stateLabel, timeAgo } from './jobs.js';
import { assignments, count, duration, quoted, size, words } from './text.js';

const { a, button, code, div, form, h1, h2, input, p, section, span, textarea } = html;

/** Maps each status of a task or run to the equivalent job state, which sets its colour. */
const STATES = {
  QUEUED: 'waiting',
  SUBMITTED: 'waiting',
  IMPORTING: 'running',
  RUNNING: 'running',
  READY: 'finished',
  COMPLETE: 'finished',
  ERROR: 'failed',
  CANCELLED: 'canceled',
  KILLED: 'canceled',
};
const statusLabel = (status) => span({ class: `state ${STATES[status]}` }, status.toLowerCase());
const secondsAgo = (seconds) => seconds && timeAgo(new Date(seconds * 1000).toISOString());

function resultTable(results) {
  const completed = ({ counts, times }) => `${count(times - counts.QUEUED - counts.RUNNING)} / ${count(times)}`;
  const columns = [
    // The record of a job may be deleted, or belong to another account.
    ['Job', ({ job }) => job !== null && a({ href: `#/jobs/${job}` }, `${job}`), 'number'],
    ['Task', (result) => a({ href: `#/tasks/${result.task_id}` }, `${result.task_id}`), 'number'],
    ['Command', ({ command }) => code(command.map(quoted).join(' ')), 'wide'],
    ['State', ({ status }) => stateLabel(STATES[status])],
    ['Completed', completed, 'number'],
    ['Duration', (result) => result.duration !== null && (result.duration ? duration(result.duration) : '< 1 s'), 'number'],
    ['Submitted', (result) => secondsAgo(result.submitted_at), 'number'],
  ];
  return results.length
    ? table('Runs', columns, results, ({ id }) => `result-${id}`)
    : placeholder('No runs yet.');
}

/** Results of one task or of all, newest first. */
async function getResults(filter, after, signal) {
  return getPage(`/result/?last=1&limit=100${filter}${after ? `&after=${after}` : ''}`, signal);
}

/** A request that is sent twice with the same key takes effect once. */
const newKey = () => ({ 'Idempotency-Key': crypto.randomUUID() });

function nameAndValue(line) {
  if (!/^[^\s=]+=/.test(line)) throw new Error(`Parameters: “${line}” does not have the form NAME=VALUE`);
  return line.split(/=(.*)/s, 2);
}

function registration() {
  const key = newKey();
  const repository = input({
    id: 'repository',
    required: true,
    placeholder: 'redis:7 or file:UUID',
    spellcheck: 'false',
  });
  const name = input({ id: 'name', placeholder: 'same as the image' });
  const submit = (event) => {
    event.preventDefault();
    attempt(async () => {
      const body = { repository: repository.value.trim(), ...(name.value && { name: name.value }) };
      const { task_id: id } = await postJson('/task/', body, key);
      location.hash = `#/tasks/${id}`;
    });
  };
  return form(
    { onsubmit: submit },
    formRow('Image', repository),
    formRow('Name', name),
    button({ class: 'main' }, 'Register'),
  );
}

async function showTasks(main, after, signal) {
  const [list, results] = [div(), div()];
  const load = async () => {
    const [{ rows }, page] = await Promise.all([getPage('/task/', signal), getResults('', after, signal)]);
    const columns = [
      ['Task', ({ id, name }) => a({ href: `#/tasks/${id}` }, name)],
      ['Image', ({ repository }) => code(repository), 'wide'],
      ['Owner', ({ owner }) => owner],
      ['Status', ({ status }) => statusLabel(status)],
    ];
    render(
      list,
      rows.length
        ? table('Tasks', columns, rows, ({ id }) => `task-${id}`)
        : placeholder(mayWrite() ? 'No images yet. Register one below.' : 'No images yet.'),
    );
    render(results, resultTable(page.rows), pageLinks('tasks', after, page.next));
  };
  await load();
  main.append(
    h1('Tasks'),
    list,
    section({ hidden: !mayWrite() }, h2('Register an image'), registration()),
    section({ id: 'results' }, h2('Runs'), results),
  );
  return load;
}

async function showTask(main, id, after, signal) {
  const [head, results] = [div(), div()];
  const key = newKey();
  const times = input({ id: 'times', type: 'number', min: 1, max: 1000000, value: 1, required: true });
  const command = input({ id: 'command', placeholder: 'the image’s default', spellcheck: 'false' });
  const parameters = textarea({ id: 'parameters', rows: 2, placeholder: 'MODE=fast', spellcheck: 'false' });
  const submit = (event) => {
    event.preventDefault();
    attempt(async () => {
      const body = {
        operation: 'RUN',
        times: +times.value,
        command: words(command.value) ?? command.value,
        parameters: Object.fromEntries(assignments(parameters.value).map(nameAndValue)),
      };
      const { result_id: result } = await postJson(`/task/${id}/`, body, key);
      location.hash = `#/jobs/${(await getJson(`/result/${result}/`)).job}`;
    });
  };
  const repository = input({ id: 'repository', placeholder: 'the same image, fetched again', spellcheck: 'false' });
  const refresh = (event) => {
    event.preventDefault();
    attempt(async () => {
      await postJson(`/task/${id}/refresh/`, { repository: repository.value.trim() });
      repository.value = '';
    });
  };
  const remove = () =>
    attempt(async () => {
      if (!(await confirmed('Remove this task? Its jobs and their results stay.', 'Remove task'))) return;
      await request('DELETE', `/task/${id}/`);
      location.hash = '#/tasks';
    });
  let mayChange = false;
  const load = async () => {
    const [task, { rows, next }] = await Promise.all([
      getJson(`/task/${id}/`, signal),
      getResults(`&task_id=${id}`, after, signal),
    ]);
    mayChange = mayAdminister() || (mayWrite() && task.owner === caller.ledger_id);
    render(
      head,
      div(
        { class: 'head' },
        h1(a({ href: '#/tasks' }, 'Tasks'), ` ${task.name}`),
        statusLabel(task.status),
        mayChange && button({ type: 'button', class: 'grave', onclick: remove }, 'Remove'),
      ),
      task.error && p({ class: 'problem' }, task.error),
      definitions([
        ['Image', code(task.repository)],
        ['Size', task.size && size(task.size)],
        ['Digest', task.digest && code(task.digest.slice(0, 16))],
        ['Owner', task.owner],
        ['Registered', secondsAgo(task.created_at)],
      ]),
    );
    render(results, resultTable(rows), pageLinks(`tasks/${id}`, after, next));
  };
  await load();
  const run = form(
    { onsubmit: submit },
    formRow('Times', times),
    formRow('Command', command),
    formRow('Parameters', parameters),
    button({ class: 'main' }, 'Run'),
  );
  main.append(
    head,
    section({ hidden: !mayWrite() }, h2('Run this task'), run),
    section(
      { hidden: !mayChange },
      h2('Refresh the image'),
      form({ onsubmit: refresh }, formRow('New image', repository), button('Refresh')),
    ),
    section({ id: 'results' }, h2('Runs'), results),
  );
  return load;
}

export async function open(main, { parts: [, id], query, signal }) {
  const after = query.get('after');
  const load = await (id ? showTask(main, id, after, signal) : showTasks(main, after, signal));
  watch(load, signal, 2000);
}
