// The jobs of a graph: a drawing of their dependencies, and a list.

import { getJson, getPage } from './api.js';
import { html, render, svg } from './element.js';
import { failureBox } from './explanation.js';
import { throttled } from './feed.js';
import { completedChunks, jobTable, watchReasons } from './jobs.js';
import { count } from './text.js';

const { a, div, h2, p, section } = html;

/** Maximum number of jobs to draw and list. */
const JOBS_MAX = 1000;
/** Number of failed jobs whose most common error is shown. */
const ERRORS_MAX = 3;
/** Width and height of a job's box, and the spacing of columns and rows, in pixels. */
const [WIDTH, HEIGHT, COLUMN, ROW] = [170, 30, 230, 38];
/** Number of characters that fit into a box. */
const LETTERS_MAX = 22;

/** The numbers of a job's parents, from the entries of `after` such as `each:5`. */
const parentsOf = ({ after }) => after.map((text) => Number(text.split(':')[1]));

/** Places each job in the column to the right of its parents, close to their average height. */
function layout(jobs) {
  const places = new Map();
  const columns = [];
  // A job depends only on jobs with smaller numbers.
  for (const job of jobs) {
    const parents = parentsOf(job).map((number) => places.get(number)).filter(Boolean);
    const column = Math.max(-1, ...parents.map((parent) => parent.column)) + 1;
    const place = { job, parents, column, y: 0 };
    places.set(job.number, place);
    (columns[column] ??= []).push(place);
  }
  const height = ROW * Math.max(...columns.map((column) => column.length));
  const middle = ({ parents }) => parents.reduce((sum, { y }) => sum + y, 0) / (parents.length || 1);
  for (const column of columns) {
    column.sort((one, other) => middle(one) - middle(other) || one.job.number - other.job.number);
    column.forEach((place, row) => (place.y = (height * (row + 0.5)) / column.length));
  }
  return { places: [...places.values()], width: COLUMN * (columns.length - 1) + WIDTH, height };
}

function drawing(jobs) {
  const { places, width, height } = layout(jobs);
  const left = ({ column }) => column * COLUMN;
  const line = (from, to) => {
    const [start, end] = [left(from) + WIDTH, left(to)];
    const middle = (start + end) / 2;
    return svg.path({ class: 'line', d: `M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${end} ${to.y}` });
  };
  const box = (place) => {
    const { job, y } = place;
    const [x, top] = [left(place), y - HEIGHT / 2];
    const label = job.name || job.command || `${job.number}`;
    const text = label.length > LETTERS_MAX ? `${label.slice(0, LETTERS_MAX - 1)}…` : label;
    const done = (WIDTH * completedChunks(job)) / job.chunks.total;
    return svg.a(
      { href: `#/jobs/${job.number}`, class: job.state, 'aria-label': `Job ${job.number} ${label}, ${job.state}` },
      svg.rect({ class: 'box', x, y: top, width: WIDTH, height: HEIGHT }),
      svg.rect({ x, y: top + HEIGHT - 4, width: job.exit === null ? done : WIDTH, height: 4 }),
      svg.text({ x: x + 8, y: y + 3 }, text),
    );
  };
  const lines = places.flatMap((place) => place.parents.map((parent) => line(parent, place)));
  return svg.svg({ width, height, role: 'group', 'aria-label': 'The jobs and their dependencies' }, lines, places.map(box));
}

/** The errors of the first jobs that have failed chunks. */
async function errorsOf(jobs, signal) {
  const boxOf = async (job) => {
    const { failures, failures_sampled: sampled } = await getJson(`/api/v1/jobs/${job.id}/explain`, signal);
    const box = failureBox(job, failures.slice(0, 1), sampled);
    box.prepend(a({ href: `#/jobs/${job.number}` }, `Job ${job.number} ${job.name}`));
    return box;
  };
  return Promise.all(jobs.filter(({ chunks }) => chunks.failed > 0).slice(0, ERRORS_MAX).map(boxOf));
}

/** Shows the jobs of `graph` in `main` and their errors in `errors`. Returns a function that updates them. */
export async function showGraph(main, errors, graph, signal) {
  const [picture, list] = [div({ class: 'graph' }), div()];
  main.append(section(h2('Graph'), picture), section(h2('Jobs'), list));
  const limit = Math.min(graph.jobs, JOBS_MAX);
  let jobs = [];
  /** The number of failed chunks that `errors` covers. */
  let explainedCount = 0;
  const drawList = () => {
    const note = graph.jobs > limit && p({ class: 'note' }, `Showing the first ${count(limit)} jobs.`);
    render(list, note, jobTable(jobs, 'Jobs of the graph'));
  };
  const load = async () => {
    const { rows } = await getPage(`/api/v1/jobs?all=1&after=${graph.number}&limit=${limit}`, signal);
    jobs = rows.filter((job) => job.graph === graph.number);
    if (jobs.length) render(picture, drawing(jobs));
    drawList();

    const failedCount = jobs.reduce((sum, { chunks }) => sum + chunks.failed, 0);
    if (failedCount !== explainedCount) render(errors, await errorsOf(jobs, signal));
    explainedCount = failedCount;
  };
  await load();
  watchReasons(() => jobs, drawList, signal);
  return throttled(load, signal);
}
