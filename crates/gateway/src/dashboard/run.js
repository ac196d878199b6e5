// The form that submits a job. It also shows the equivalent `zg submit` command.
//
// To submit a job again, it sends only the fields that the user has changed. The gateway adds them to the stored request,
// so no other value passes through the text of a field.

import { getJson, mayWrite, postJson, upload } from './api.js';
import { jobPath } from './chunk.js';
import { attempt, formRow, html, notify, placeholder, render } from './element.js';
import { fromLine, inLine, lines, pairs, quoted, words } from './text.js';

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
  ['retries', 'Retries', '0', 'How many times to retry a failed chunk', Number],
  ['env', 'Environment', 'MODE=fast', 'Environment variables, one per line', pairs],
];
const FIELDS = [...COMMON, ...RARE];
/** A JSON text area for request fields that have no form field of their own. */
const OTHER = ['other', 'Other fields', '{ "priority": 5 }', 'Any fields of POST /api/v1/jobs, as JSON', JSON.parse];
/** Fields for which `zg submit` has no flag. */
const IN_FILE = ['entries', 'table', 'places', 'uses', 'submit_dir', 'project', 'program', 'program_file'];

/** The values of a field as texts. `write` converts each. */
function textsOf(value, write = String) {
  if (value.constructor !== Object) return [value].flat().map((item) => write(`${item}`));
  return Object.entries(value).map(([name, item]) => `${name}=${write(item)}`);
}

/** Fills the form from the definition of an earlier job. */
function fill(fields, { command = [], shell, hold, ...spec }) {
  fields.command.value = shell ?? command.map(quoted).join(' ');
  for (const [name] of FIELDS) {
    if (name in spec) fields[name].value = textsOf(spec[name], inLine).join('\n');
    delete spec[name];
  }
  if (Object.keys(spec).length) fields.other.value = JSON.stringify(spec, null, 2);
}

/** The JSON merge patch that turns `before` into `after`. */
function changes(before, after) {
  const patch = {};
  for (const name of new Set([...Object.keys(before), ...Object.keys(after)])) {
    const [old, now] = [before[name], after[name] ?? null];
    if (JSON.stringify(old ?? null) === JSON.stringify(now)) continue;
    patch[name] = old?.constructor === Object && now?.constructor === Object ? changes(old, now) : now;
  }
  return patch;
}

function row([name, title, example, help, parse]) {
  const attributes = { name, id: `field-${name}`, placeholder: example, spellcheck: 'false', autocomplete: 'off' };
  const isLong = [items, pairs, JSON.parse].includes(parse);
  return formRow(title, isLong ? textarea({ ...attributes, rows: 2 }) : input(attributes), help);
}

/** The body of the request, without empty fields. Throws if the other fields are not JSON. */
function requestOf(fields, isShell) {
  const program = isShell ? { shell: fields.command.value } : { command: words(fields.command.value) };
  const body = { ...program, ...JSON.parse(fields.other.value.trim() || '{}') };
  for (const [name, , , , parse] of FIELDS) {
    const text = fields[name].value.trim();
    if (text) body[name] = parse(text);
  }
  return body;
}

/** The command that submits the same job. */
function commandLine({ command = [], ...rest }) {
  if (IN_FILE.some((name) => name in rest)) return 'zg submit --file job.json, with the fields of this form in the file';
  const flags = Object.entries(rest).flatMap(([name, value]) => {
    const flag = `--${name.replaceAll('_', '-')}`;
    if (typeof value === 'boolean') return value ? [flag] : [];
    return textsOf(value).flatMap((one) => [flag, quoted(one)]);
  });
  return ['zg submit', ...flags, ...(command.length ? ['--'] : []), ...command.map(quoted)].join(' ');
}

export async function open(main, { query, signal }) {
  main.append(h1('Run a job'));
  if (!mayWrite()) return main.append(placeholder('This token only allows reading. To create another:', 'zg token add'));
  const attributes = { name: 'command', id: 'field-command', rows: 2, placeholder: 'echo hi', spellcheck: 'false' };
  const command = textarea({ ...attributes, required: true, 'data-first': true });
  const [parsed, equivalent] = [output({ class: 'words', for: 'field-command' }), code()];
  const picker = input({ type: 'file', multiple: true, class: 'unseen', id: 'picker' });
  const more = details(summary('Resources and environment'), [...RARE, OTHER].map(row));
  const whole = form(
    formRow('Command', command, null, parsed),
    COMMON.map(row),
    more,
    p({ class: 'same' }, 'From a shell: ', equivalent),
    button({ class: 'main' }, 'Submit'),
  );
  main.append(whole);
  const fields = whole.elements;
  fields.input.after(div(picker, label({ class: 'button small', for: 'picker' }, 'Upload a file')));

  /** The job to submit again: its `id`, its `request` as the form first showed it, and whether it `isShell`. */
  let earlier = null;
  const draw = () => {
    const list = earlier?.isShell ? [] : words(command.value);
    const needsShell = list?.some((word) => /^([|&;<>]|&&|\|\|)|[;|]$/.test(word)) && list[0] !== 'sh';
    const wrap = () => {
      command.value = `sh -c ${quoted(command.value)}`;
      draw();
    };
    render(
      parsed,
      list?.map((word) => code(word)),
      needsShell && button({ type: 'button', class: 'small', onclick: wrap }, 'Run in a shell'),
    );
    command.setCustomValidity(list ? '' : 'A quote is not closed.');
    let request = null;
    try {
      request = requestOf(fields, earlier?.isShell);
      fields.other.setCustomValidity('');
    } catch (error) {
      fields.other.setCustomValidity(error.message);
    }
    equivalent.textContent = list && request ? commandLine(request) : '';
  };
  whole.oninput = draw;
  picker.onchange = () =>
    attempt(async () => {
      for (const file of picker.files) {
        const { id } = await upload(file, (share) => notify(`Uploading ${file.name}: ${Math.round(100 * share)} %`));
        fields.input.value = [...lines(fields.input.value), inLine(`${id}:${file.name}`)].join('\n');
        notify(`Uploaded ${file.name}`);
        draw();
      }
    });

  // With this idempotency key, sending the request twice submits only one job.
  const id = crypto.randomUUID();
  whole.onsubmit = (event) => {
    event.preventDefault();
    attempt(async () => {
      const request = requestOf(fields, earlier?.isShell);
      const path = earlier ? `${jobPath(earlier.id)}/changed` : '/api/v1/jobs';
      const body = earlier ? changes(earlier.request, request) : request;
      const { number } = await postJson(path, body, { 'Idempotency-Key': id });
      location.hash = `#/jobs/${number}`;
    });
  };

  if (query.get('again')) {
    const { id: jobId, number, spec } = await getJson(jobPath(query.get('again')), signal);
    if (spec) {
      fill(fields, spec);
      const isShell = 'shell' in spec;
      earlier = { id: jobId, request: requestOf(fields, isShell), isShell };
      // An image has a command of its own.
      command.required = Boolean(command.value);
    } else {
      whole.prepend(p({ class: 'note' }, `The original request for job ${number} is no longer stored.`));
    }
    more.open = RARE.some(([name]) => fields[name].value) || Boolean(fields.other.value);
  }
  if (query.get('input')) fields.input.value = query.get('input');
  draw();
}
