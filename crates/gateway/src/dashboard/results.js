// The table of a job's results, which can be sorted and filtered, and plots of the same chunks.
//
// The gateway computes and sorts the table. The user's choices are kept in the page's address, so that a reload or a link
// shows the same.

import { exitText, jobQueries, outputsOf } from './chunk.js';
import { COUNTERS, curves } from './curves.js';
import { attempt, errorBox, html, placeholder, render, table } from './element.js';
import { parseFilter } from './filter.js';
import { stateLabel, timeAgo } from './jobs.js';
import { numericFields } from './metrics.js';
import { isPicture, thumbnail } from './preview.js';
import { scatter } from './scatter.js';
import { cellText, compare, count, duration, DURATION_UNITS, elapsed, isNumber, plural, shortNumber, size, SIZE_UNITS } from './text.js';

const { a, b, button, code, div, input, label, li, option, p, search, select, span, th, ul } = html;

/** Number of rows shown at first, and added by each click on “Show more”. */
const ROWS = 100;
/** The choices in the page's address, besides the filter. */
const CHOICES = ['offset', 'rows', 'sort', 'descending', 'x', 'y', 'curve', 'along'];
const THUMBNAILS_MAX = 3;
/** Number of fields whose lowest and highest values are named above the table. */
const EXTREMES_MAX = 3;

// A row is a chunk with its `cells`. A column has a `name`, which the gateway can sort by, a `title`, the `value` of a row,
// and optionally another `cell` to show.

function fieldCell(value) {
  if (typeof value !== 'number') return cellText(value);
  return span({ class: 'number', title: `${value}` }, shortNumber(value));
}

/** A field of a running chunk's latest line. It is no result, so sorting, filters and the plot do not use it. */
function latestCell(line, name) {
  const value = new Map(numericFields(line ?? '')).get(name);
  return Number.isFinite(value) && span({ class: 'latest', title: 'So far' }, shortNumber(value));
}

const stateCell = (row) => [
  stateLabel(row.state),
  row.state === 'failed' && span({ class: 'quiet' }, ` ${exitText(row)}`),
  row.attempt > 1 && span({ class: 'quiet' }, ` attempt ${row.attempt}`),
];

function filesCell(row, link) {
  // `outputs` is null while storage cannot list them.
  if (!row.outputs) return 'files';
  const outputs = outputsOf(row);
  const pictures = outputs.filter(isPicture).slice(0, THUMBNAILS_MAX);
  const others = outputs.length - pictures.length;
  return a({ href: link(row.chunk), tabindex: -1 }, pictures.map(thumbnail), others > 0 && plural(others, 'file'));
}

/** The columns of the gateway's table, as this page shows them. */
function shownColumns(columns, link, nameOf) {
  const ofKind = (kind) => columns.filter((column) => column.kind === kind);
  const made = ({ name, kind }, more) => ({ name, kind, title: name, value: ({ cells }) => cells[name], ...more });
  const own = (kind, title, more) => made(ofKind(kind)[0], { title, ...more });
  const measure = (kind, title, format, units, soFar) => {
    const column = own(kind, title, { format, units, class: 'number' });
    const current = (row) => column.value(row) ?? soFar(row);
    return { ...column, current, cell: (row) => isNumber(current(row)) && format(current(row)) };
  };
  const lastLine = own('last_line', 'Last line', { class: 'line' });
  const field = ({ name, kind }) => {
    const finalCell = ({ cells }) => cells[name] !== null && fieldCell(cells[name]);
    const cell = (row) => (row.state === 'running' ? latestCell(lastLine.value(row), name) : finalCell(row));
    return made({ name, kind }, { class: 'field', cell });
  };
  const hasFields = (row) => ofKind('field').some(({ name }) => row.cells[name] !== null);
  // A running chunk has its line only while it is in sight, so its column must not depend on that.
  const lineCell = (row) => {
    const line = hasFields(row) ? null : lastLine.value(row);
    return (line || row.state === 'running') && code({ title: line }, line);
  };
  const hasOutputs = (row) => !row.outputs || outputsOf(row).length > 0;
  // In a wide table, the column with the state is out of sight.
  const chunkCell = ({ chunk, state }) => a({ href: link(chunk), class: state === 'failed' && 'bad' }, `${chunk}`);
  const parameterCell = (value) => span({ class: isNumber(value) && 'number' }, value);

  return [
    own('chunk', 'Chunk', { class: 'number', cell: chunkCell }),
    ...ofKind('parameter').map((column) => made(column, { class: 'parameter', cell: ({ cells }) => parameterCell(cells[column.name]) })),
    ...ofKind('field').map(field),
    { title: 'Files', class: 'pictures', cell: (row) => hasOutputs(row) && filesCell(row, link) },
    own('state', 'State', { cell: stateCell, class: 'outcome' }),
    measure('seconds', 'Duration', duration, DURATION_UNITS, (row) => row.started_at && elapsed(row.started_at, row.finished_at)),
    measure('memory_bytes', 'Memory', size, SIZE_UNITS, (row) => row.load?.memory_bytes),
    { ...lastLine, cell: lineCell },
    { title: 'Node', cell: ({ node }) => node && nameOf(node), class: 'outcome' },
    { title: 'Started', cell: (row) => timeAgo(row.started_at), class: 'number' },
  ];
}

/** All columns of the gateway's table, with the titles and the values that are `shown`, and the node. */
function columnsToFilter(columns, shown, nameOf) {
  const toFilter = ({ name }) => {
    const { title = name, current, units } = shown.find((column) => column.name === name) ?? {};
    return { name, title, units, value: current ?? (({ cells }) => cells[name]) };
  };
  return [...columns.map(toFilter), { name: 'node', title: 'Node', value: ({ node }) => node && nameOf(node) }];
}

/** Returns the `selected` rows, and an element that says why there are none. */
function filtered(filter, columns, rows, isWhole) {
  let terms;
  try {
    terms = parseFilter(filter, columns, rows);
  } catch (error) {
    return { selected: [], whyEmpty: errorBox(error) };
  }

  const selected = rows.filter((row) => terms.every(({ test }) => test(row)));
  const unmet = terms.find(({ test }) => !rows.some(test));
  const none = isWhole ? 'No chunk' : `None of these ${plural(rows.length, 'row')}`;
  return { selected, whyEmpty: placeholder(`${none} matches ${unmet ? `“${unmet.text}”` : 'all terms'}.`) };
}

/** A value that has a place on an axis, as text; otherwise null. */
function plotted(column, row) {
  const value = column.value(row);
  return value === null || /^-?(NaN|Infinity)$/.test(value) ? null : cellText(value);
}

/** True if the column has numbers, and no other values that could be plotted. */
function isNumeric(column, rows) {
  const values = rows.map((row) => plotted(column, row)).filter((value) => value !== null);
  return values.length > 0 && values.every(isNumber);
}

/** Names a chunk by its parameters, if it has any. */
const rowName = (parameters, row) => parameters.map(({ name, value }) => `${name}=${value(row)}`).join(' ') || `chunk ${row.chunk}`;

/** The finished chunks with the lowest and the highest value of a field. Only the user knows which is better. */
function extremes(field, parameters, rows, link) {
  const valued = rows.filter((row) => row.state === 'finished' && plotted(field, row) !== null);
  const valueOf = (row) => Number(field.value(row));
  const named = (word, sign) => {
    const row = valued.reduce((best, other) => (sign * valueOf(other) < sign * valueOf(best) ? other : best));
    return span(`${word} `, b(shortNumber(valueOf(row))), ' at ', a({ href: link(row.chunk) }, rowName(parameters, row)));
  };
  return new Set(valued.map(valueOf)).size > 1 && li(b(field.name), named('lowest', 1), named('highest', -1));
}

/**
 * `link` returns the address of a chunk's view, and `nameOf` the name of a node. `reload` reads the table again, in the
 * order that `selection` returns. `path` is the job's path in the API.
 */
export function results(path, query, link, nameOf, reload, signal) {
  const choices = Object.fromEntries(CHOICES.map((name) => [name, query.get(name)]));
  let columns = [];
  let filterColumns = [];
  let rows = [];
  let isWhole = true;
  jobQueries.set(path, query.size ? `?${query}` : '');

  const filter = input({ type: 'search', 'aria-label': 'Filter chunks', value: query.get('filter') ?? '' });
  const [yChoice, xChoice] = [select(), select()];
  const [matches, summary, plot, list] = [span({ class: 'quiet', role: 'status' }), ul({ class: 'extremes' }), div(), div()];
  const learning = curves(path, signal, choices, onChoice);
  const element = div(
    summary,
    div(
      { class: 'beside' },
      div(div({ class: 'controls' }, search(filter), matches), list),
      div(learning.element, div({ class: 'controls' }, label('Plot ', yChoice), label(' against ', xChoice)), plot),
    ),
  );
  const ofKind = (kind) => columns.filter((column) => column.kind === kind);

  /** Fills a list with the columns, and returns the chosen one. */
  function choose(menu, name, fallback) {
    const axes = columns.filter((column) => column.name !== undefined && column.kind !== 'last_line');
    const chosen = axes.find((column) => column.name === name) ?? fallback;
    render(menu, axes.map((column) => option({ value: column.name }, column.title)));
    menu.value = chosen.name;
    return chosen;
  }

  function drawPlot(selected) {
    const x = choose(xChoice, choices.x, ofKind('parameter')[0] ?? columns[0]);
    const result = ofKind('field').find((it) => !COUNTERS.includes(it.name) && isNumeric(it, rows));
    const y = choose(yChoice, choices.y, result ?? ofKind('seconds')[0]);
    const pair = (column, row) => `${column.title}=${column.format?.(column.value(row)) ?? plotted(column, row)}`;
    const point = (row) => ({
      x: plotted(x, row),
      y: plotted(y, row),
      state: row.state,
      title: [`Chunk ${row.chunk}`, ...[...new Set([...ofKind('parameter'), x, y])].map((it) => pair(it, row))].join(', '),
      onclick: () => (location.hash = link(row.chunk)),
    });

    const points = selected.filter((row) => plotted(x, row) !== null && plotted(y, row) !== null).map(point);
    const missing = selected.length - points.length;
    render(
      plot,
      points.length > 0 && scatter(points, x, y),
      missing > 0 && p({ class: 'note' }, `Not plotted: ${plural(missing, 'chunk')} without a value.`),
    );
  }

  function heading({ name, title, class: kind }) {
    if (name === undefined) return th({ class: kind, scope: 'col' }, title);
    const isSorted = name === (choices.sort ?? columns[0].name);
    const sort = () => {
      choices.descending = isSorted && !choices.descending ? '1' : null;
      Object.assign(choices, { sort: name, offset: null, rows: null });
      onChoice();
      attempt(reload).then(() => list.firstChild.scrollTo({ top: 0 }));
    };
    const direction = isSorted && (choices.descending ? 'descending' : 'ascending');
    return th({ class: kind, scope: 'col', 'aria-sort': direction }, button({ type: 'button', onclick: sort }, title));
  }

  /** `whyEmpty` is shown in place of a table without rows. */
  function drawTable(selected, whyEmpty) {
    const shown = selected.slice(0, Number(choices.rows) || ROWS);
    const used = columns.filter(({ kind, cell }) => ['parameter', 'field'].includes(kind) || rows.some((row) => cell(row)));
    const cells = used.map((column) => [column.title, column.cell ?? column.value, column.class]);
    const showMore = () => {
      choices.rows = shown.length + ROWS;
      onChoice();
      drawTable(selected);
    };
    render(
      list,
      shown.length
        ? div({ class: 'sortable', tabindex: 0 }, table('Results', cells, shown, ({ chunk }) => `chunk-${chunk}`, (_, at) => heading(used[at])))
        : whyEmpty,
      shown.length < selected.length && div({ class: 'pages' }, button({ type: 'button', onclick: showMore }, 'Show more')),
    );
  }

  function draw() {
    const { selected, whyEmpty } = filtered(filter.value, filterColumns, rows, isWhole);
    const example = ofKind('parameter')[0]?.name;
    filter.placeholder = example ? `Filter: failed ${example}=…` : 'Filter by state, node or text';
    render(matches, filter.value.trim() !== '' && `${count(selected.length)} of `, plural(rows.length, 'chunk'));

    // The extremes of one page of a larger job would mislead.
    const fields = ofKind('field').filter((field) => isWhole && isNumeric(field, selected));
    const lines = fields.map((field) => extremes(field, ofKind('parameter'), selected, link));
    render(summary, lines.filter(Boolean).slice(0, EXTREMES_MAX));
    drawPlot(selected);
    drawTable(selected, whyEmpty);
    learning.show(selected.map((row) => ({ ...row, name: rowName(ofKind('parameter'), row), link: link(row.chunk) })));
  }

  /** True if a part of the chunk's row lies within both the table's frame and the window. */
  function isInSight({ chunk }) {
    const row = list.querySelector(`#chunk-${chunk}`);
    if (!row) return false;
    const { top, bottom } = row.getBoundingClientRect();
    const frame = list.firstChild.getBoundingClientRect();
    return bottom > Math.max(frame.top, 0) && top < Math.min(frame.bottom, innerHeight);
  }

  function onChoice() {
    const all = { filter: filter.value.trim(), ...choices };
    const text = `${new URLSearchParams(Object.entries(all).filter(([, value]) => value))}`;
    history.replaceState(null, '', location.hash.split('?')[0] + (text && `?${text}`));
    jobQueries.set(path, text && `?${text}`);
  }

  const onInput = (change) => () => {
    change();
    onChoice();
    draw();
  };
  filter.oninput = onInput(() => (choices.rows = null));
  xChoice.onchange = onInput(() => (choices.x = xChoice.value));
  yChoice.onchange = onInput(() => (choices.y = yChoice.value));

  return {
    element,
    /** The chosen first row, and the parameters of the gateway's table that give the chosen order. */
    selection: () => ({
      offset: Number(choices.offset) || 0,
      sorting: choices.sort ? { sort: choices.sort, descending: choices.descending ? 1 : 0 } : {},
    }),
    /** The numbers of the running chunks that the user can see, in ascending order. */
    runningInSight() {
      const running = rows.filter((row) => row.state === 'running' && isInSight(row));
      return running.map(({ chunk }) => chunk).sort(compare);
    },
    /** Shows a table of the gateway, with details. `total` is the number of the job's chunks. */
    show(answer, total) {
      columns = shownColumns(answer.columns, link, nameOf);
      filterColumns = columnsToFilter(answer.columns, columns, nameOf);
      rows = answer.chunks.map((chunk, at) => ({ ...chunk, cells: answer.rows[at] }));
      isWhole = rows.length === total;
      draw();
    },
  };
}
