// The share of each account, the resources that jobs held and used in the last 30 days, and the budgets.

import { getJson } from './api.js';
import { html, placeholder, render, stretched, svg, table } from './element.js';
import { shareTable, watchShares } from './shares.js';
import { count, usageHours, usagePart } from './text.js';

const { a, div, h1, h2, nav, p, section, span } = html;

const DAYS = 30;
const GROUPS = ['user', 'project', 'node'];
const [WIDTH, HEIGHT] = [600, 120];

/** A bar for each day. */
function plot(rows) {
  const dayOf = (back) => new Date(Date.now() - back * 86_400_000).toISOString().slice(0, 10);
  const days = Array.from({ length: DAYS }, (_, at) => dayOf(DAYS - 1 - at));
  const hoursOf = (day) => rows.find(({ name }) => name === day)?.usage.cpu_hours ?? 0;
  const top = Math.max(...days.map(hoursOf));
  const bar = (day, at) => {
    const height = (HEIGHT * hoursOf(day)) / (top || 1);
    return svg.rect(
      { class: 'finished', x: (at * WIDTH) / DAYS, y: HEIGHT - height, width: WIDTH / DAYS - 2, height },
      svg.title(`${day}: ${usageHours(hoursOf(day))} CPU hours`),
    );
  };
  return div(
    { class: 'plot' },
    svg.svg(stretched(WIDTH, HEIGHT, 'CPU hours on each day'), days.map(bar)),
    span(usageHours(top)),
    span(days[0]),
    span('today'),
  );
}

const columns = (by) => [
  [by, ({ name, owner }) => `${name || (by === 'node' ? 'several' : 'none')}${owner ? ` of ${owner}` : ''}`],
  ['CPU hours', ({ usage }) => usageHours(usage.cpu_hours)],
  ['CPU used', ({ usage }) => usagePart(usage.cpu_hours_used, usage.cpu_hours)],
  ['GiB hours', ({ usage }) => usageHours(usage.memory_gib_hours)],
  ['memory used', ({ usage }) => usagePart(usage.memory_gib_hours_used, usage.memory_gib_hours)],
  ['GPU hours', ({ usage }) => usageHours(usage.gpu_hours)],
  ['finished', ({ usage }) => count(usage.chunks_finished)],
  ['cost', ({ usage }) => (usage.cost > 0 ? `${usage.cost.toFixed(4)} ZIG` : '')],
];

const BUDGET_COLUMNS = [
  ['budget of', ({ name }) => name],
  ['limit', ({ limit, unit, per }) => `${usageHours(limit)} ${unit} per ${per}`],
  ['used', ({ used, limit }) => `${usageHours(used)} (${usagePart(used, limit)})`],
];

export async function open(main, { parts, signal }) {
  const by = GROUPS.includes(parts[1]) ? parts[1] : GROUPS[0];
  const shares = div();
  const drawShares = (rows) =>
    render(shares, rows.length ? shareTable(rows) : p({ class: 'note' }, 'No jobs are running or waiting.'));
  const [days, rows, budgets] = await Promise.all([
    getJson(`/api/v1/usage?by=day&days=${DAYS}`, signal),
    getJson(`/api/v1/usage?by=${by}&days=${DAYS}`, signal),
    getJson('/api/v1/budgets', signal),
    watchShares(signal, drawShares),
  ]);
  const link = (group) => a({ href: `#/usage/${group}`, 'aria-current': group === by && 'page' }, `By ${group}`);
  main.append(
    h1('Usage'),
    section(h2('Shares'), shares),
    section(
      h2(`The last ${DAYS} days`),
      p({ class: 'label' }, 'CPU hours per day'),
      plot(days),
      nav({ 'aria-label': 'Groups' }, GROUPS.map(link)),
      rows.length ? table('Usage', columns(by), rows) : placeholder(`Nothing has run in ${DAYS} days.`, 'zg run -- true'),
    ),
    ...(budgets.length ? [section(h2('Budgets'), table('Budgets', BUDGET_COLUMNS, budgets))] : []),
  );
}
