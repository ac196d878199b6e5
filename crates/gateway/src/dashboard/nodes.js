// All nodes with their state and free resources, or one node in detail.

import { getJson, mayAdminister, postJson } from './api.js';
import { attempt, copyButton, definitions, html, notify, placeholder, render, table } from './element.js';
import { currentStatus, feed, throttled } from './feed.js';
import { stateLabel, timeAgo } from './jobs.js';
import { byName, nodeStatus } from './overview.js';
import { count, duration, elapsed, localTime, pairTexts, size } from './text.js';

const { a, button, code, div, h1, h2, p, section, span } = html;

/** The roles other than worker, in the order in which they are listed. */
const ROLES = ['master', 'loadbalancer', 'storage', 'gateway'];

function drainButton({ id, full_name: name, role, state }) {
  if (!mayAdminister() || state === 'lost' || !['worker', 'storage'].includes(role)) return false;
  const isDraining = state === 'draining';
  // Running chunks continue, so there is nothing to confirm.
  const toggle = () =>
    attempt(async () => {
      await postJson(`/api/v1/nodes/${id}/${isDraining ? 'undrain' : 'drain'}`);
      notify(isDraining ? `${name} accepts new work again` : `${name} is draining: it accepts no new work`);
    });
  return button({ type: 'button', class: 'small', onclick: toggle }, isDraining ? 'Undrain' : 'Drain');
}

/** `3 of 8`, where running chunks hold the rest. Nothing if the node offers none, or is lost. */
function free(node, total, held, format) {
  if (total === 0 || node.state === 'lost') return false;
  return [format(Math.max(total - held, 0)), span({ class: 'quiet' }, ` of ${format(total)}`)];
}

const FREE = [
  ['Free CPUs', (node) => free(node, node.cpus, node.held.cpus, count), 'number'],
  ['Free memory', (node) => free(node, node.memory_bytes, node.held.memory_bytes, size), 'number'],
  ['Free GPUs', (node) => free(node, node.gpus, node.held.gpus, count), 'number'],
];

const stateOf = (node) => [stateLabel(node.state), ' ', node.state === 'up' && nodeStatus(node)];
const labelsOf = ({ labels }) => pairTexts(labels).join(', ');
const silenceOf = (node) => node.silent_s >= 1 && `${duration(node.silent_s)} ago`;
const lagOf = (node) => node.entries_behind > 0 && `${count(node.entries_behind)} entries`;

const NAME = ['Node', (node) => a({ href: `#/nodes/${encodeURIComponent(node.full_name)}` }, node.full_name)];
const WORKER_COLUMNS = [
  NAME,
  ['State', stateOf],
  ['Running', (node) => count(node.chunks_running), 'number'],
  ...FREE,
  ['Labels', labelsOf],
  ['Only for', (node) => node.account],
];
const OTHER_COLUMNS = [
  NAME,
  ['Role', (node) => node.role],
  ['State', stateOf],
  ['Last heartbeat', silenceOf, 'number'],
  ['Lag', lagOf, 'number'],
];

const CHUNK_COLUMNS = [
  ['Job', ({ job }) => a({ href: `#/jobs/${job}` }, `${job}`), 'number'],
  ['Chunk', ({ job, chunk }) => a({ href: `#/jobs/${job}/${chunk}` }, `${chunk}`), 'number'],
  ['CPUs in use', ({ load }) => load?.cpus.toFixed(1), 'number'],
  ['Memory in use', ({ load }) => load && size(load.memory_bytes), 'number'],
  ['Attempt', ({ attempt }) => attempt, 'number'],
  ['Started', (chunk) => timeAgo(chunk.started_at), 'number'],
  ['Running for', (chunk) => chunk.started_at && duration(elapsed(chunk.started_at)), 'number'],
];

/** Shows the chunks that run on a worker. */
async function showRunning(list, { id, full_name: name }, signal) {
  const load = async () => {
    const chunks = await getJson(`/api/v1/nodes/${id}/chunks`, signal);
    const rows = table(`Running on ${name}`, CHUNK_COLUMNS, chunks, ({ job, chunk }) => `chunk-${job}-${chunk}`);
    render(list, chunks.length ? rows : placeholder('No chunks that you may see are running on this node.'));
  };
  feed.addEventListener('status', throttled(load, 2000), { signal });
  await load();
}

function allNodes(nodes) {
  const list = (label, columns, rows) => {
    const actions = mayAdminister() ? [['Actions', drainButton, 'actions']] : [];
    return section(h2(label), table(label, [...columns, ...actions], rows, ({ id }) => `node-${id}`));
  };
  const sorted = nodes.toSorted((one, other) => ROLES.indexOf(one.role) - ROLES.indexOf(other.role) || byName(one, other));
  return [
    h1('Nodes'),
    list('Workers', WORKER_COLUMNS, sorted.filter(({ role }) => role === 'worker')),
    list('Other nodes', OTHER_COLUMNS, sorted.filter(({ role }) => role !== 'worker')),
  ];
}

const oneNode = (node) => [
  div({ class: 'head' }, h1(a({ href: '#/nodes' }, 'Nodes'), ` ${node.full_name}`), span(stateOf(node)), drainButton(node)),
  node.disk !== 'ok' && p({ class: 'problem' }, `The disk of this node is ${node.disk}, so it accepts no new work.`),
  node.health_failure && p({ class: 'problem' }, `Its health_command fails, so it accepts no new work: ${node.health_failure}`),
  node.is_suspect && p({ class: 'problem' }, 'The chunks of an account keep failing on this worker.'),
  definitions([
    ['Role', node.role],
    ...FREE.map(([title, cell]) => [title, cell(node)]),
    ['In use now', node.load && `${node.load.cpus.toFixed(1)} CPUs, ${size(node.load.memory_bytes)}`],
    ['Labels', labelsOf(node)],
    ['Pools', pairTexts(node.resources).join(', ')],
    ['Only for', node.account],
    ['Stops at', node.ends_at && localTime(node.ends_at)],
    ['Sandbox', node.sandbox],
    ['Last heartbeat', silenceOf(node)],
    ['Lag', lagOf(node)],
    ['UUID', [code(node.id), ' ', copyButton(node.id)]],
  ]),
  node.not_enforced.map((gap) => p({ class: 'note' }, `Not enforced: ${gap}`)),
];

export async function open(main, { parts: [, name], signal }) {
  const content = div();
  main.append(content);
  const find = ({ nodes }) => nodes.find((node) => node.full_name === name);
  const draw = (status) => {
    if (!name) render(content, allNodes(status.nodes));
    else render(content, find(status) ? oneNode(find(status)) : placeholder(`There is no node ${name}.`));
  };
  feed.addEventListener('status', ({ detail }) => draw(detail), { signal });
  const status = await currentStatus(signal);
  draw(status);
  if (find(status)?.role !== 'worker') return;
  const running = div();
  main.append(section(h2('Running chunks'), running));
  await showRunning(running, find(status), signal);
}
