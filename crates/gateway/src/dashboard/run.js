// The form that submits a job. It also shows the equivalent `zg submit` command.
//
// Values are sent as text, and the gateway parses them as `zg` does. To submit a job again, the form sends only the fields
// that the user has changed. The gateway adds them to the stored request, so no other value passes through a field.

import { caller, getJson, mayWrite, postJson, upload } from './api.js';
import { INTERNAL_INPUT, jobPath } from './chunk.js';
import { attempt, errorBox, formRow, html, notify, placeholder, render } from './element.js';
import { accountName, assignments, fromLine, inLine, lines, quoted, words } from './text.js';

const { button, code, details, div, form, h1, input, label, output, p, summary, textarea } = html;

const items = (text) => lines(text).map(fromLine);

/** `[field of the request, label, example, help, parser of the text]` */
const COMMON = [
  ['name', 'Name', 'thumbnails', 'Shown in the list of jobs', String],
  [
    'array',
    'Array',
    '1-1000',
    'Runs one chunk per number, available as $ZG_CHUNK. Append %50 to run at most 50 at a time.',
    String,
  ],
  ['input', 'Input files', 'ADDRESS:NAME', 'Stored files, one per line, available in $ZG_INPUT_DIR', items],
  ['output', 'Output files', '*.png', 'Patterns of files to keep, one per line', items],
];
const RARE = [
  ['cpus', 'CPUs', '1', 'Per chunk, such as 2 or 0.5', String],
  ['mem', 'Memory', '4GiB', 'Per chunk', String],
  ['time_limit', 'Time limit', '1h30m', 'A chunk that runs longer is stopped', String],
  ['retries', 'Retries', '0', 'How many times to retry a failed chunk', String],
  ['env', 'Environment', 'MODE=fast', 'Environment variables, one per line', assignments],
];
const FIELDS = [...COMMON, ...RARE];
/** A JSON text area for request fields that have no form field of their own. */
const OTHER = ['other', 'Other fields', '{ "priority": 5 }', 'Any fields of POST /api/v1/jobs, as JSON', parseOther];
/** Fields for which `zg submit` has no flag. The form does not show them as text. */
const INTERNAL = [
  ...['entries', 'table', 'places', 'uses', 'submit_dir', 'program', 'program_file', 'in_place_inputs', 'result_names'],
  ...['stores', 'destination', 'withholds_stdin', 'slurm', 'stack_limit', 'inherited'],
];

const isInternalInput = (input) => INTERNAL_INPUT.test(input.slice(input.indexOf(':') + 1));
const hasInternal = (request) => INTERNAL.some((name) => request[name]);

/** An error that is shown at a field of the form. */
const fieldError = (field, message) => Object.assign(new Error(message), { field });

/** Numbers stay as they were typed, as in `1.10`. */
function parseOther(text) {
  let other;
  try {
    other = JSON.parse(text, (_, value, context) => (typeof value === 'number' && context ? context.source : value));
  } catch (error) {
    throw fieldError('other', `This is not JSON: ${error.message}`);
  }
  if (other?.constructor !== Object) throw fieldError('other', `Write a JSON object, such as ${OTHER[2]}`);
  return other;
}

function parseWords(field, text) {
  const found = words(text);
  if (!found) throw fieldError(field, 'A quote is not closed.');
  return found;
}

/** Refuses a line such as `export A=1` or `A = 1`, which would set a variable of another name. */
function checkName(line) {
  const name = line.split('=')[0];
  if (line.includes('=') && /\s/.test(name)) throw fieldError('env', `The name “${name}” has a space; use NAME=VALUE`);
}

/** The values of a field as texts. `write` converts each. */
function textsOf(value, write = String) {
  if (value.constructor !== Object) return [value].flat().map((item) => write(`${item}`));
  return Object.entries(value).map(([name, item]) => `${name}=${write(item)}`);
}

/** Fills the form from the definition of an earlier job. */
function fill(fields, { command = [], shell, hold, ...spec }) {
  fields.command.value = shell ?? command.map(quoted).join(' ');
  fields.in_shell.checked = shell !== undefined;
  // An image has a command of its own.
  fields.command.required = Boolean(fields.command.value);
  for (const [name] of FIELDS) {
    if (name in spec) fields[name].value = textsOf(spec[name], inLine).join('\n');
    delete spec[name];
  }

  for (const name of INTERNAL) delete spec[name];
  const others = Object.entries(spec).map(([name, value]) => `  "${name}": ${JSON.stringify(value)}`);
  if (others.length > 0) fields.other.value = `{\n${others.join(',\n')}\n}`;
}

/** The JSON merge patch that turns `before` into `after`. */
function changes(before, after) {
  const names = Object.keys({ ...before, ...after });
  const changed = names.filter((name) => JSON.stringify(before[name]) !== JSON.stringify(after[name]));
  return Object.fromEntries(changed.map((name) => [name, after[name] ?? null]));
}

function row([name, title, example, help, parse], text = '') {
  const attributes = { name, id: `field-${name}`, placeholder: example, spellcheck: 'false', autocomplete: 'off' };
  const field = parse === String ? input(attributes) : textarea({ ...attributes, rows: 2 });
  field.value = text;
  return formRow(title, field, help);
}

/** Returns the form's `row` for one factor of a table, and a function that reads the factor from the form's fields. */
function factorField(factor, position) {
  const name = `factor${position}`;
  const [, column, values] = /^([^\0=]+)=(.*)$/s.exec(factor.param ?? '') ?? [];
  if (column) {
    return {
      row: row([name, column, '', 'Values of this parameter, such as 0.1,0.01 or 1-10', String], inLine(values)),
      read: (fields) => ({ param: `${column}=${fromLine(fields[name].value.trim())}` }),
    };
  }

  const { columns, rows } = factor.listed ?? {};
  if (!rows || rows.flat().some((cell) => /[\0\n\r\u2028\u2029]/.test(cell))) {
    const names = (columns ?? factor.stored?.columns ?? ['a parameter']).join(', ');
    return { row: p({ class: 'note' }, `The values of ${names} stay the same.`), read: () => factor };
  }

  const isSingle = columns.length === 1;
  const lineOf = (cells) => (isSingle ? inLine(cells[0]) || '""' : cells.map(quoted).join(' '));
  const cellsOf = (line) => (isSingle ? [fromLine(line)] : parseWords(name, line));
  const help = isSingle ? 'One value per line' : 'One row per line, with spaces between its values, quoted as in a shell';
  return {
    row: row([name, columns.join(', '), '', help, items], rows.map(lineOf).join('\n')),
    read: (fields) => ({ listed: { columns, rows: lines(fields[name].value).map(cellsOf) } }),
  };
}

/** The body of the request, without empty fields. Throws a `fieldError` for text that it cannot send. */
function requestOf(fields, factors) {
  const body = fields.in_shell.checked ? { shell: fields.command.value } : { command: parseWords('command', fields.command.value) };
  if (factors.length > 0) body.table = factors.map(({ read }) => read(fields));
  for (const [name, , , , parse] of FIELDS) {
    const text = fields[name].value.trim();
    if (text) body[name] = parse(text);
  }

  const other = parseOther(fields.other.value.trim() || '{}');
  const repeated = Object.keys(other).find((name) => Object.hasOwn(body, name));
  if (repeated) throw fieldError('other', `“${repeated}” is also set above. Remove one of them.`);
  return { ...other, ...body };
}

/** The command that submits the same job, if there is one. */
function commandLine({ command = [], ...rest }) {
  if (hasInternal(rest)) return '';
  const flags = Object.entries(rest).flatMap(([name, value]) => {
    const flag = `--${name.replaceAll('_', '-')}`;
    if (value === null || typeof value === 'boolean') return value ? [flag] : [];
    return textsOf(value).flatMap((one) => [flag, quoted(one)]);
  });
  return ['zg submit', ...flags, ...(command.length ? ['--'] : []), ...command.map(quoted)].join(' ');
}

function earlierNote({ number, owner, spec }) {
  if (!spec) return p({ class: 'note' }, `The request of job ${number} cannot be read.`);
  const text = `The new job belongs to ${accountName(owner)}, like job ${number}. It uses only that account’s files, secrets and quota.`;
  return owner !== caller.account && p({ class: 'reason' }, text);
}

export async function open(main, { query, signal }) {
  main.append(h1('Run a job'));
  if (!mayWrite()) return main.append(placeholder('This token only allows reading. To create another:', 'zg token add'));
  const earlier = query.get('again') && (await getJson(jobPath(query.get('again')), signal));
  const spec = earlier?.spec;
  const factors = spec?.table?.map(factorField) ?? [];

  const attributes = { name: 'command', id: 'field-command', rows: 2, placeholder: 'echo hi', spellcheck: 'false' };
  const command = textarea({ ...attributes, required: true, 'data-first': true });
  const inShell = input({ type: 'checkbox', name: 'in_shell', checked: true });
  const [parsed, equivalent, problem] = [output({ class: 'words', for: 'field-command' }), p({ class: 'same' }), div()];
  const picker = input({ type: 'file', multiple: true, class: 'unseen', id: 'picker' });
  const more = details(summary('Resources and environment'), [...RARE, OTHER].map((field) => row(field)));
  const whole = form(
    earlier && earlierNote(earlier),
    formRow('Command', command, null, [div(label(inShell, ' Run in a shell')), parsed]),
    factors.map((factor) => factor.row),
    COMMON.map((field) => row(field)),
    more,
    equivalent,
    button({ class: 'main' }, 'Submit'),
  );
  main.append(whole);
  const fields = whole.elements;
  const isOwn = !spec || earlier.owner === caller.account;
  if (isOwn) fields.input.after(div(picker, label({ class: 'button small', for: 'picker' }, 'Upload a file')));
  if (factors.length > 0) fields.array.nextSibling.textContent = 'The numbers of the rows to run. Default: all';

  const internalInputs = spec?.input?.filter(isInternalInput) ?? [];
  if (spec) fill(fields, { ...spec, input: spec.input?.filter((input) => !isInternalInput(input)) ?? [] });
  const unchanged = spec && requestOf(fields, factors);
  more.open = RARE.some(([name]) => fields[name].value) || Boolean(fields.other.value);
  if (query.get('input')) fields.input.value = query.get('input');

  const draw = () => {
    render(parsed, !inShell.checked && words(command.value)?.map((word) => code(word)));
    let line = '';
    try {
      if (!hasInternal(spec ?? {})) line = commandLine(requestOf(fields, factors));
    } catch {
      // The error is shown when the form is submitted.
    }
    render(equivalent, line && ['From a shell: ', code(line)]);
  };
  /** The gateway's errors do not say which factor is wrong. */
  let editedFactor = null;
  whole.oninput = ({ target }) => {
    if (target.name.startsWith('factor')) editedFactor = target;
    draw();
  };
  draw();

  picker.onchange = () =>
    attempt(async () => {
      for (const file of picker.files) {
        const { id } = await upload(file, (share) => notify(`Uploading ${file.name}: ${Math.round(100 * share)} %`));
        fields.input.value = [...lines(fields.input.value), inLine(`${id}:${file.name}`)].join('\n');
        notify(`Uploaded ${file.name}`);
        draw();
      }
    });

  function showError(error) {
    const name = /^\w+/.exec(error.field ?? '')?.[0];
    const field = name && ({ shell: command, param: editedFactor, table: editedFactor }[name] ?? fields.namedItem(name));
    render(problem, errorBox(error));
    (field?.closest('.row') ?? equivalent).after(problem);
    more.open ||= more.contains(problem);
    field?.focus();
  }

  // With this idempotency key, sending the request twice submits only one job.
  const key = { 'Idempotency-Key': crypto.randomUUID() };
  whole.onsubmit = async (event) => {
    event.preventDefault();
    try {
      const request = requestOf(fields, factors);
      const body = spec ? changes(unchanged, request) : request;
      if ('env' in body) lines(fields.env.value).forEach(checkName);
      if ('input' in body) body.input = [...internalInputs, ...[body.input ?? []].flat()];
      const { number } = await postJson(spec ? `${jobPath(earlier.id)}/changed` : '/api/v1/jobs', body, key);
      location.hash = `#/jobs/${number}`;
    } catch (error) {
      showError(error);
    }
  };
}
