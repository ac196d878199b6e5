// The form that submits a job. It also shows the equivalent `zg submit` command.

import { getJson, mayWrite, postJson, upload } from './api.js';
import { jobPath } from './chunk.js';
import { attempt, formRow, html, notify, placeholder, render } from './element.js';
import { lines, pairs, quoted, words } from './text.js';

const { button, code, details, div, form, h1, input, label, output, p, summary, textarea } = html;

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
  ['input', 'Input files', 'ADDRESS:NAME', 'Stored files, one per line, available in $ZG_INPUT_DIR', lines],
  ['output', 'Output files', '*.png', 'Patterns of files to keep, one per line', lines],
];
const RARE = [
  ['cpus', 'CPUs', '1', 'Per chunk, such as 2 or 0.5', String],
  ['mem', 'Memory', '4GiB', 'Per chunk', String],
  ['time_limit', 'Time limit', '1h30m', 'A chunk that runs longer is stopped', String],
  ['retries', 'Retries', '0', 'How many times to retry a failed chunk', Number],
  ['env', 'Environment', 'MODE=fast', 'Variables, one per line', pairs],
];
const FIELDS = [...COMMON, ...RARE];
/** A JSON text area for request fields that have no form field of their own. */
const OTHER = ['other', 'Other fields', '{ "priority": 5 }', 'Any fields of POST /api/v1/jobs, as JSON', JSON.parse];
/** Fields for which `zg submit` has no flag. */
const IN_FILE = ['entries', 'table', 'project', 'program', 'program_file'];

const asText = (value) => {
  const all = value.constructor === Object ? Object.entries(value).map((pair) => pair.join('=')) : [value].flat();
  return all.join('\n');
};

/** Fills the form from the definition of an earlier job. */
function fill(fields, { command, hold, ...spec }) {
  fields.command.value = command.map(quoted).join(' ');
  for (const [name] of FIELDS) {
    if (name in spec) fields[name].value = asText(spec[name]);
    delete spec[name];
  }
  if (Object.keys(spec).length) fields.other.value = JSON.stringify(spec, null, 2);
}

function row([name, title, example, help, parse]) {
  const attributes = { name, id: `field-${name}`, placeholder: example, spellcheck: 'false', autocomplete: 'off' };
  const isLong = [lines, pairs, JSON.parse].includes(parse);
  return formRow(title, isLong ? textarea({ ...attributes, rows: 2 }) : input(attributes), help);
}

/** The body of the request, without empty fields. Throws if the other fields are not JSON. */
function requestOf(fields) {
  const body = { command: words(fields.command.value), ...JSON.parse(fields.other.value.trim() || '{}') };
  for (const [name, , , , parse] of FIELDS) {
    const text = fields[name].value.trim();
    if (text) body[name] = parse(text);
  }
  return body;
}

/** The command that submits the same job. */
function commandLine({ command, ...rest }) {
  if (IN_FILE.some((name) => name in rest)) return 'zg submit --file job.json, with the fields of this form in the file';
  const flags = Object.entries(rest).flatMap(([name, value]) => {
    const flag = `--${name.replaceAll('_', '-')}`;
    if (typeof value === 'boolean') return value ? [flag] : [];
    return asText(value).split('\n').flatMap((one) => [flag, quoted(one)]);
  });
  return ['zg submit', ...flags, '--', ...command.map(quoted)].join(' ');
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

  const draw = () => {
    const list = words(command.value);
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
      request = requestOf(fields);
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
        fields.input.value = [...lines(fields.input.value), `${id}:${file.name}`].join('\n');
        notify(`Uploaded ${file.name}`);
        draw();
      }
    });

  // With this idempotency key, sending the request twice submits only one job.
  const id = crypto.randomUUID();
  whole.onsubmit = (event) => {
    event.preventDefault();
    attempt(async () => {
      const body = requestOf(fields);
      const { number } = await postJson('/api/v1/jobs', body, { 'Idempotency-Key': id });
      location.hash = `#/jobs/${number}`;
    });
  };

  if (query.get('again')) {
    const { number, spec } = await getJson(jobPath(query.get('again')), signal);
    if (spec) fill(fields, spec);
    else whole.prepend(p({ class: 'note' }, `The original request for job ${number} is no longer stored.`));
    more.open = RARE.some(([name]) => fields[name].value) || Boolean(fields.other.value);
  }
  if (query.get('input')) fields.input.value = query.get('input');
  draw();
}
