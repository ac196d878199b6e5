// The cluster as a ziggurat: a terrace per role, a brick per node, and in each worker's brick a light per CPU.

import { html, oncePerFrame, render } from './element.js';
import { beforeEvents, currentStatus, feed, throttled } from './feed.js';
import { plot, rate } from './history.js';
import { insertJob, jobTable, newestJobs, watchReasons } from './jobs.js';
import { shareTable, watchShares } from './shares.js';
import { count, plural } from './text.js';

const { a, b, div, h1, h2, i, li, p, section, small, span, strong, ul } = html;

const TERRACES = [
  ['master', 'Masters'],
  ['loadbalancer', 'Load balancers'],
  ['storage', 'Storage'],
  ['worker', 'Workers'],
];
/** Sorts `worker10` after `worker9`. */
export const byName = (one, other) => one.name.localeCompare(other.name, 'en', { numeric: true });

const JOBS_SHOWN = 8;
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
    status.files_short_of_copies > 0 &&
      `${plural(status.files_short_of_copies, 'file')} short of copies. New copies are being made.`,
  ].filter(Boolean);
}

/** Sums the workers' own counts, because these also include very short chunks. */
const runningChunks = (nodes) => nodes.reduce((sum, { chunks_running: running }) => sum + running, 0);

const figure = (value, label, kind) => div({ class: kind }, strong(value), span(label));

function rateText() {
  const chunks = rate();
  return count(chunks < 10 ? Number(chunks.toFixed(1)) : Math.round(chunks));
}

export async function open(main, { signal }) {
  const [figures, terraces, plots, shares, jobs] = [div(), div(), div(), div(), div()];
  main.append(
    h1({ class: 'unseen' }, 'Overview'),
    figures,
    div(
      { class: 'two' },
      section({ 'aria-label': 'Nodes' }, terraces, p({ class: 'pages' }, a({ href: '#/nodes' }, 'All nodes'))),
      section({ 'aria-label': 'Recent activity' }, plots),
    ),
    shares,
    section(div({ class: 'head' }, h2('Recent jobs'), a({ href: '#/jobs' }, 'All jobs')), jobs),
  );

  const draw = ({ status, nodes }) => {
    render(
      figures,
      warnings(status).map((warning) => p({ class: 'problem' }, warning)),
      div(
        { class: 'figures' },
        figure(rateText(), 'chunks per second'),
        figure(count(runningChunks(nodes)), 'chunks running', 'running'),
        figure(count(status.chunks.waiting), 'chunks waiting'),
        figure(`${count(status.jobs.live)} / ${count(status.jobs.total)}`, 'active / all jobs'),
        figure(count(status.files), 'stored files'),
      ),
    );
    render(terraces, ziggurat(nodes));
    render(
      plots,
      h2({ class: 'label' }, 'Chunks completed per second'),
      plot('Chunks completed per second in the last five minutes', [['rate', 'finished']]),
      h2({ class: 'label' }, span({ class: 'key waiting' }), 'waiting ', span({ class: 'key running' }), 'running'),
      plot('Chunks waiting and running in the last five minutes', [
        ['waiting', 'waiting'],
        ['running', 'running'],
      ]),
    );
  };
  let newest = await newestJobs(JOBS_SHOWN, signal);
  const drawJobs = () => render(jobs, jobTable(newest));
  const drawJobsSoon = oncePerFrame(drawJobs);
  const reload = throttled(async () => {
    newest = await beforeEvents(newestJobs(JOBS_SHOWN, signal));
    drawJobsSoon();
  });
  const onJobs = (changed) => {
    // A graph's progress depends on its jobs, so reload when one of them changes.
    if (changed.some(({ graph }) => graph !== null)) return reload();
    for (const job of changed) if (job.number >= (newest.at(-1)?.number ?? 0)) insertJob(newest, job);
    newest.length = Math.min(newest.length, JOBS_SHOWN);
    drawJobsSoon();
  };

  feed.addEventListener('status', ({ detail }) => draw(detail), { signal });
  feed.addEventListener('job', ({ detail }) => onJobs([detail]), { signal });
  feed.addEventListener('jobs', ({ detail }) => onJobs(detail), { signal });
  draw(await currentStatus(signal));
  drawJobs();
  watchReasons(() => newest, drawJobsSoon, signal);
  // Shares matter only while several accounts compete.
  await watchShares(signal, (rows) => render(shares, rows.length > 1 && section(h2('Shares'), shareTable(rows))));
}
