// The chunks of a job with their parameters: a table that can be sorted and filtered, and a plot of the same chunks.
//
// The user's choices are kept in the page's address, so that a reload or a link shows the same.

import { exitText, outputsOf, pieceLength } from './chunk.js';
import { html, placeholder, render, table } from './element.js';
import { stateLabel, timeAgo } from './jobs.js';
import { gallery } from './preview.js';
import { scatter } from './scatter.js';
import { compare, count, duration, elapsed, plural, size, words } from './text.js';

const { a, button, div, input, label, option, p, search, select, span, th } = html;

/** Number of rows shown at first, and added by each click on “Show more”. */
const ROWS = 100;

// A column has a unique `key`, a `title`, the `value` of a chunk for sorting, and optionally another `cell` to show.

const measure = (key, title, value, format) => ({
  key,
  title,
  value,
  format,
  cell: (chunk) => value(chunk) !== null && format(value(chunk)),
  kind: 'number',
});

const MEASURES = [
  measure('duration', 'Duration', (chunk) => chunk.started_at && elapsed(chunk.started_at, chunk.finished_at), duration),
  measure('cpu', 'CPU time', (chunk) => chunk.cpu_us && chunk.cpu_us / 1e6, duration),
  measure('memory', 'Memory', (chunk) => chunk.max_rss_bytes ?? chunk.load?.memory_bytes ?? null, size),
];

const parameter = (name) => ({ key: `{${name}}`, title: name, value: ({ row }) => row[name], kind: 'parameter' });

const startOf = (chunk) => chunk.started_at;
const logLength = ({ stdout, stderr }) => pieceLength(stdout) + pieceLength(stderr);

function outputCell(chunk) {
  // `outputs` is null while storage cannot list them.
  const files = chunk.outputs ? outputsOf(chunk).length > 0 && plural(outputsOf(chunk).length, 'file') : 'files';
  return [logLength(chunk) > 0 && size(logLength(chunk)), files].filter(Boolean).join(', ');
}

const stateCell = ({ state, attempt }) => [stateLabel(state), attempt > 1 && span({ class: 'quiet' }, ` attempt ${attempt}`)];

const outcomeColumns = (nameOf) => [
  { key: 'state', title: 'State', value: ({ state }) => state, cell: stateCell },
  { key: 'exit', title: 'Exit', value: (chunk) => exitText(chunk) || null, kind: 'number' },
  { key: 'node', title: 'Node', value: ({ node }) => node && nameOf(node) },
  { key: 'start', title: 'Started', value: startOf, cell: (chunk) => timeAgo(startOf(chunk)), kind: 'number' },
  ...MEASURES,
  { key: 'output', title: 'Output', value: logLength, cell: outputCell, kind: 'number' },
];

/** Returns a test for one word of a filter: a comparison such as `lr<0.1`, or text that the chunk's row contains. */
function condition(word, parameters, nameOf) {
  const [, name, sign, wanted] = /^(.+?)(<=|>=|[<=>])(.*)$/.exec(word) ?? [];
  const column = parameters.find(({ title }) => title === name);
  if (column) {
    return (chunk) => {
      const order = compare(column.value(chunk), wanted);
      return sign.includes(order < 0 ? '<' : order > 0 ? '>' : '=');
    };
  }
  return ({ row, state, node }) =>
    [...Object.values(row), state, nameOf(node)].some((text) => text.toLowerCase().includes(word.toLowerCase()));
}

/** Sorts chunks by a column. Those without a value come last in both directions. */
function sorted(chunks, column, isDescending) {
  const entries = chunks.map((chunk) => ({ chunk, value: column.value(chunk) }));
  const known = entries.filter(({ value }) => value !== null);
  known.sort((one, other) => (isDescending ? -1 : 1) * compare(one.value, other.value));
  return [...known, ...entries.filter(({ value }) => value === null)].map(({ chunk }) => chunk);
}

function columnChoice(columns, key) {
  return select(columns.map((column) => option({ value: column.key, selected: column.key === key }, column.title)));
}

/** `names` are the job's parameters. `link` returns the address of a chunk's view, and `nameOf` the name of a node. */
export function results(names, query, link, nameOf) {
  const parameters = names.map(parameter);
  const numberCell = ({ chunk }) => a({ href: link(chunk) }, `${chunk}`);
  const number = { key: 'chunk', title: 'Chunk', value: ({ chunk }) => `${chunk}`, cell: numberCell, kind: 'number' };
  const columns = [number, ...parameters, ...outcomeColumns(nameOf)];
  const axes = [...parameters, number];

  let chunks = [];
  let rowsMax = ROWS;
  let order = columns.find(({ key }) => key === query.get('sort')) ?? number;
  let isDescending = query.has('descending');
  const filter = input({
    type: 'search',
    'aria-label': 'Filter chunks',
    placeholder: names.length ? `Filter: failed ${names[0]}=…` : 'Filter by state or node',
    value: query.get('filter') ?? '',
  });
  const [yChoice, xChoice] = [columnChoice(MEASURES, query.get('y')), columnChoice(axes, query.get('x'))];
  const [matches, plot, pictures, list] = [span({ class: 'quiet', role: 'status' }), div(), div(), div()];
  const element = div(
    div({ class: 'controls' }, search(filter), matches, span(label('Plot ', yChoice), label(' against ', xChoice))),
    plot,
    pictures,
    list,
  );

  function drawPlot(selected) {
    const [x, y] = [axes[xChoice.selectedIndex], MEASURES[yChoice.selectedIndex]];
    const point = (chunk) => ({
      x: x.value(chunk),
      y: y.value(chunk),
      state: chunk.state,
      title: `Chunk ${chunk.chunk}, ${parameters.includes(x) ? `${x.title}=${x.value(chunk)}, ` : ''}${y.cell(chunk)}`,
      onclick: () => (location.hash = link(chunk.chunk)),
    });
    const points = selected.filter((chunk) => chunk.finished_at && y.value(chunk) !== null).map(point);
    if (points.length) render(plot, scatter(points, { xName: x.title, yName: y.title, format: y.format }));
    else render(plot, selected.length > 0 && p({ class: 'note' }, 'The plot shows chunks when they have ended.'));
  }

  function heading(_, at) {
    const column = columns[at];
    const sort = () => {
      isDescending = column === order && !isDescending;
      order = column;
      onChoice();
    };
    const direction = column === order && (isDescending ? 'descending' : 'ascending');
    const title = button({ type: 'button', onclick: sort }, column.title);
    return th({ class: column.kind, scope: 'col', 'aria-sort': direction }, title);
  }

  function drawTable(selected) {
    const shown = sorted(selected, order, isDescending).slice(0, rowsMax);
    const cells = columns.map(({ title, value, cell, kind }) => [title, cell ?? value, kind]);
    const showMore = () => {
      rowsMax += ROWS;
      drawTable(selected);
    };
    render(
      list,
      shown.length
        ? div({ class: 'sortable' }, table('Results', cells, shown, ({ chunk }) => `chunk-${chunk}`, heading))
        : placeholder('No matching chunks.'),
      shown.length < selected.length && div({ class: 'pages' }, button({ type: 'button', onclick: showMore }, 'Show more')),
    );
    const named = (chunk) => outputsOf(chunk).map((output) => ({ ...output, name: `${chunk.chunk}/${output.name}` }));
    render(pictures, gallery(shown.flatMap(named)));
  }

  function draw() {
    const conditions = (words(filter.value) ?? [filter.value]).map((word) => condition(word, parameters, nameOf));
    const selected = chunks.filter((chunk) => conditions.every((isMet) => isMet(chunk)));
    render(matches, conditions.length > 0 && `${count(selected.length)} of `, plural(chunks.length, 'chunk'));
    drawPlot(selected);
    drawTable(selected);
  }

  function onChoice() {
    const choices = {
      after: query.get('after'),
      filter: filter.value.trim(),
      sort: order !== number && order.key,
      descending: isDescending && 1,
      y: yChoice.selectedIndex > 0 && yChoice.value,
      x: xChoice.selectedIndex > 0 && xChoice.value,
    };
    const text = `${new URLSearchParams(Object.entries(choices).filter(([, value]) => value))}`;
    history.replaceState(null, '', location.hash.split('?')[0] + (text && `?${text}`));
    rowsMax = ROWS;
    draw();
  }
  filter.oninput = yChoice.onchange = xChoice.onchange = onChoice;

  return {
    element,
    /** Shows these chunks. Each has its parameters in `row`. */
    show(all) {
      chunks = all;
      draw();
    },
  };
}
