// The caller's jobs, how full the cluster is, and the cluster as a ziggurat:
// a terrace per role, a brick per node, and in each worker's brick a light per CPU.

import { getJson } from './api.js';
import { html, render, stretched, svg } from './element.js';
import { currentStatus, feed, watch } from './feed.js';
import { plot, rate } from './history.js';
import { jobTable, myJobs, watchReasons } from './jobs.js';
import { shareTable, watchShares } from './shares.js';
import { count, plural, size } from './text.js';

const { a, b, div, h1, h2, i, li, p, section, small, span, strong, ul } = html;

const TERRACES = [
  ['master', 'Masters'],
  ['loadbalancer', 'Load balancers'],
  ['storage', 'Storage'],
  ['worker', 'Workers'],
];
/** Sorts `worker10` after `worker9`. */
export const byName = (one, other) => one.name.localeCompare(other.name, 'en', { numeric: true });

const JOBS_SHOWN = 6;
/** For a worker with more CPUs, each light stands for several. */
const LIGHTS_MAX = 16;

function lights({ cpus, held }) {
  const shown = Math.min(Math.ceil(cpus), LIGHTS_MAX);
  const lit = Math.min(shown, Math.ceil((held.cpus * shown) / Math.max(cpus, 1)));
  return span(
    { class: 'lights', 'aria-hidden': 'true' },
    Array.from({ length: shown }, (_, at) => i({ class: at < lit && 'lit' })),
  );
}

/** The node's state if it is not up, otherwise its special role, if any. */
export function nodeStatus(node) {
  if (node.state !== 'up') return node.state;
  return node.is_leader ? 'leader' : node.is_primary ? 'primary' : node.is_learner ? 'learner' : '';
}

function brick(node) {
  const status = nodeStatus(node);
  const load = node.role === 'worker' && `${count(node.chunks_running)} running on ${plural(node.cpus, 'CPU')}`;
  return li(
    a(
      {
        class: `brick ${node.state} ${status}`,
        href: `#/nodes/${encodeURIComponent(node.full_name)}`,
        title: [node.full_name, status, load].filter(Boolean).join(', '),
      },
      b(node.full_name),
      node.role === 'worker' && lights(node),
      status && small(status),
    ),
  );
}

function ziggurat(nodes) {
  return TERRACES.map(([role, label]) => {
    const bricks = nodes.filter((node) => node.role === role).sort(byName);
    return div(
      { class: `terrace ${role}` },
      h2({ class: 'label' }, label),
      ul({ class: bricks.length > 40 && 'many' }, bricks.length ? bricks.map(brick) : li(small('none'))),
    );
  });
}

function warnings(status) {
  return [
    !status.leader && 'The masters have no leader. New requests fail until one is elected.',
    !status.primary && 'There is no primary load balancer. No chunks start until one takes over.',
    status.nodes_lost.length > 0 && `Lost nodes: ${status.nodes_lost.join(', ')}. Their chunks restart on other nodes.`,
    status.nodes_draining.length > 0 && `Draining nodes: ${status.nodes_draining.join(', ')}. They accept no new work.`,
    status.under_replicated_files > 0 &&
      `${plural(status.under_replicated_files, 'under-replicated file')}. New replicas are being created.`,
  ].filter(Boolean);
}

/** The used part of a resource, as a number and a bar. */
function gauge(label, used, total, format, note) {
  const bar = svg.rect({ class: 'running', width: Math.min((100 * used) / total, 100).toFixed(1), height: 1 });
  return div(
    h2({ class: 'label' }, label),
    p(strong(format(used)), ` of ${format(total)}`),
    svg.svg({ ...stretched(100, 1, `${label} in use`), class: 'bar' }, bar),
    note && small(note),
  );
}

/** Several nodes may share a disk, so a sum could count it twice. */
function fullestDisk(label, nodes) {
  const measured = nodes.filter((node) => node.disk_bytes);
  const [node] = measured.sort((one, other) => one.disk_free_bytes - other.disk_free_bytes);
  const note = node && `${size(node.disk_free_bytes)} free on ${node.full_name}${measured.length > 1 ? ', the fullest' : ''}`;
  return node && gauge(label, node.disk_bytes - node.disk_free_bytes, node.disk_bytes, size, note);
}

function gauges(status, nodes) {
  const alive = (role) => nodes.filter((node) => node.role === role && node.state !== 'lost');
  const sum = (of) => alive('worker').reduce((total, node) => total + of(node), 0);
  const [cpus, gpus] = [sum((node) => node.cpus), sum((node) => node.gpus)];
  // The workers' own counts include very short chunks. Chunks without a memory limit hold none, but use some.
  const chunks = `${plural(sum((node) => node.chunks_running), 'chunk')} running, ${count(status.chunks.waiting)} waiting`;
  const memory = sum((node) => Math.max(node.held.memory_bytes, node.load?.memory_bytes ?? 0));
  return [
    cpus > 0 && gauge('CPUs', sum((node) => node.held.cpus), cpus, count, chunks),
    gpus > 0 && gauge('GPUs', sum((node) => node.held.gpus), gpus, count),
    cpus > 0 && gauge('Memory', memory, sum((node) => node.memory_bytes), size),
    fullestDisk('Storage disk', alive('storage')),
    fullestDisk('Worker disk', alive('worker')),
  ];
}

function rateText() {
  const chunks = rate();
  return count(chunks < 10 ? Number(chunks.toFixed(1)) : Math.round(chunks));
}

export async function open(main, { signal }) {
  const [problems, jobs, capacity, terraces, plots, shares] = [div(), div(), div({ class: 'gauges' }), div(), div(), div()];
  main.append(
    h1({ class: 'unseen' }, 'Overview'),
    problems,
    div({ class: 'head' }, h2('My jobs'), a({ href: '#/jobs' }, 'All jobs')),
    jobs,
    capacity,
    div(
      { class: 'two' },
      section({ 'aria-label': 'Nodes' }, terraces, p({ class: 'pages' }, a({ href: '#/nodes' }, 'All nodes'))),
      section({ 'aria-label': 'Recent activity' }, plots),
    ),
    shares,
  );

  const draw = ({ status, nodes }) => {
    render(problems, warnings(status).map((warning) => p({ class: 'problem' }, warning)));
    render(capacity, gauges(status, nodes));
    render(terraces, ziggurat(nodes));
    render(
      plots,
      h2({ class: 'label' }, `Chunks completed per second: ${rateText()}`),
      plot('Chunks completed per second in the last five minutes', [['rate', 'finished']]),
      h2({ class: 'label' }, span({ class: 'key waiting' }), 'waiting ', span({ class: 'key running' }), 'running'),
      plot('Chunks waiting and running in the last five minutes', [
        ['waiting', 'waiting'],
        ['running', 'running'],
      ]),
    );
  };
  const search = myJobs(JOBS_SHOWN);
  let shown = [];
  const drawJobs = () => render(jobs, jobTable(shown));
  const loadJobs = async () => {
    const [found, unfinished] = await Promise.all([search.read(signal), getJson('/api/v1/jobs?mine=1', signal)]);
    // In a long queue, the oldest jobs are the ones that run.
    const isOlder = ({ number }) => number < found.jobs.at(-1)?.number;
    const running = unfinished.filter((job) => isOlder(job) && job.chunks.running > 0 && job.graph === null);
    shown = [...found.jobs, ...running.slice(0, JOBS_SHOWN).reverse()];
    drawJobs();
  };

  const [status] = await Promise.all([currentStatus(), loadJobs()]);
  draw(status);
  feed.addEventListener('status', ({ detail }) => draw(detail), { signal });
  watch(loadJobs, signal);
  watchReasons(() => shown, drawJobs, signal);
  // Shares matter only while several accounts compete.
  await watchShares(signal, (rows) => render(shares, rows.length > 1 && section(h2('Shares'), shareTable(rows))));
}
