// All machines with their state and free resources, or one machine with its roles.

import { getJson, mayAdminister, postJson } from './api.js';
import { actionButton, copyButton, definitions, html, notify, placeholder, render, table } from './element.js';
import { currentStatus, feed, watch } from './feed.js';
import { stateLabel, timeAgo } from './jobs.js';
import { byName, nodeStatus } from './overview.js';
import { count, duration, elapsed, localTime, pairTexts, size } from './text.js';

const { a, code, div, h1, h2, p, section, span } = html;

/** The roles of a server. */
const SERVER_ROLES = ['master', 'loadbalancer', 'storage'];
/** The order in which the nodes of a machine are listed. */
const ROLES = [...SERVER_ROLES, 'gateway', 'worker'];

/**
 * Groups nodes into machines, as `zg node list` does. A machine has the fields of its last node, which is its worker if
 * it has one, and all its `nodes`. A further worker with the same name is listed separately.
 */
function machinesOf(nodes) {
  const machines = [];
  const positions = new Map();
  for (const node of nodes.toSorted((one, other) => ROLES.indexOf(one.role) - ROLES.indexOf(other.role))) {
    const position = positions.get(node.full_name) ?? machines.length;
    machines[position] = { ...node, nodes: [...(machines[position]?.nodes ?? []), node] };
    if (node.role === 'worker') positions.delete(node.full_name);
    else positions.set(node.full_name, position);
  }
  return machines.sort(byName);
}

function drainButton({ id, full_name: name, role, state }) {
  if (!mayAdminister() || state === 'lost' || !['worker', 'storage'].includes(role)) return false;
  const isDraining = state === 'draining';
  // Running chunks continue, so there is nothing to confirm.
  const toggle = async () => {
    await postJson(`/api/v1/nodes/${id}/${isDraining ? 'undrain' : 'drain'}`);
    notify(`${role} ${name} ${isDraining ? 'accepts new work again' : 'is draining: it accepts no new work'}`);
  };
  return actionButton(isDraining ? 'Undrain' : 'Drain', toggle, 'small');
}

/** `3 of 8`, where running chunks hold the rest. Nothing if the node offers none to chunks, or is lost. */
function free(node, total, held, format) {
  if (total === 0 || node.role !== 'worker' || node.state === 'lost') return false;
  return [format(Math.max(total - held, 0)), span({ class: 'quiet' }, ` of ${format(total)}`)];
}

const FREE = [
  ['Free CPUs', (node) => free(node, node.cpus, node.held.cpus, count), 'number'],
  ['Free memory', (node) => free(node, node.memory_bytes, node.held.memory_bytes, size), 'number'],
  ['Free GPUs', (node) => free(node, node.gpus, node.held.gpus, count), 'number'],
];

/** The use of a worker's whole machine, including other people's programs. */
function machineUse({ machine_use: machine }) {
  if (!machine) return false;
  const parts = [
    `${machine.cpus_used.toFixed(1)} of ${count(machine.cpus)} CPUs`,
    `${size(machine.memory_used_bytes)} of ${size(machine.memory_bytes)}`,
    machine.gpus > 0 && `${machine.gpus_used} of ${machine.gpus} GPUs`,
  ];
  return parts.filter(Boolean).join(', ');
}

const stateOf = (node) => [stateLabel(node.state), ' ', node.state === 'up' && nodeStatus(node)];
const labelsOf = ({ labels }) => pairTexts(labels).join(', ');
const silenceOf = (node) => node.silent_s >= 1 && `${duration(node.silent_s)} ago`;
const lagOf = (node) => node.entries_behind > 0 && `${count(node.entries_behind)} entries`;

/** The state of all nodes of a machine, or else of each one that is not up. */
function machineState({ nodes, state }) {
  const duties = nodes.map(nodeStatus).filter(Boolean).join(', ');
  if (nodes.every((node) => node.state === state)) return [stateLabel(state), ' ', state === 'up' && duties];
  return nodes.filter((node) => node.state !== 'up').map((node) => span(`${node.role} `, stateLabel(node.state), ' '));
}

function rolesOf({ nodes }) {
  const roles = nodes.map(({ role }) => role);
  const isServer = SERVER_ROLES.every((role) => roles.includes(role));
  return [...new Set(roles.map((role) => (isServer && SERVER_ROLES.includes(role) ? 'server' : role)))].join(', ');
}

const NAME = ['Machine', (node) => a({ href: `#/nodes/${encodeURIComponent(node.full_name)}` }, node.full_name)];
const MACHINE_COLUMNS = [
  NAME,
  ['State', machineState],
  ['Running', (node) => node.role === 'worker' && count(node.chunks_running), 'number'],
  ...FREE,
  ['Labels', labelsOf],
  ['Only for', (node) => node.account],
  ['Roles', rolesOf],
  ['Used by all programs', machineUse],
];
const ROLE_COLUMNS = [
  ['Role', (node) => node.role],
  ['State', stateOf],
  ['Last heartbeat', silenceOf, 'number'],
  ['Lag', lagOf, 'number'],
  ['UUID', ({ id }) => [code(id), ' ', copyButton(id)]],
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
  await load();
  watch(load, signal, 2000);
}

function nodeTable(label, columns, rows) {
  const actions = mayAdminister() ? [['Actions', drainButton, 'actions']] : [];
  return table(label, [...columns, ...actions], rows, ({ id }) => `node-${id}`);
}

const allMachines = (nodes) => [h1('Nodes'), nodeTable('Machines', MACHINE_COLUMNS, machinesOf(nodes))];

const oneMachine = (machine) => [
  div({ class: 'head' }, h1(a({ href: '#/nodes' }, 'Nodes'), ` ${machine.full_name}`), span(machineState(machine))),
  machine.nodes
    .filter(({ disk }) => disk !== 'ok')
    .map(({ role, disk }) => p({ class: 'problem' }, `The disk of its ${role} is ${disk}, so that accepts no new work.`)),
  machine.role === 'worker' && workerDetails(machine),
  section(h2('Roles'), nodeTable('Roles', ROLE_COLUMNS, machine.nodes)),
];

const workerDetails = (node) => [
  node.health_failure && p({ class: 'problem' }, `It is unhealthy, so it accepts no new work: ${node.health_failure}`),
  node.is_suspect && p({ class: 'problem' }, 'The chunks of an account keep failing on this worker.'),
  definitions([
    ...FREE.map(([title, cell]) => [title, cell(node)]),
    ['In use now', node.load && `${node.load.cpus.toFixed(1)} CPUs, ${size(node.load.memory_bytes)}`],
    ['Used by all programs', machineUse(node)],
    ['Labels', labelsOf(node)],
    ['Pools', pairTexts(node.resources).join(', ')],
    ['Only for', node.account],
    ['Stops at', node.ends_at && localTime(node.ends_at)],
    ['Sandbox', node.sandbox],
  ]),
  node.not_enforced.map((gap) => p({ class: 'note' }, `Not enforced: ${gap}`)),
];

export async function open(main, { parts: [, name], signal }) {
  const content = div();
  main.append(content);
  const find = ({ nodes }) => machinesOf(nodes).find((machine) => machine.full_name === name);
  const draw = (status) => {
    if (!name) render(content, allMachines(status.nodes));
    else render(content, find(status) ? oneMachine(find(status)) : placeholder(`There is no machine ${name}.`));
  };
  feed.addEventListener('status', ({ detail }) => draw(detail), { signal });
  const status = await currentStatus();
  draw(status);
  if (find(status)?.role !== 'worker') return;
  const running = div();
  main.append(section(h2('Running chunks'), running));
  await showRunning(running, find(status), signal);
}
