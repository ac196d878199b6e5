// Stored files, with upload and download.
//
// A file is identified by the hash of its content. Its name is only for display. The files that jobs and the cluster
// store have no names, and are listed only on request.

import { downloadUrl, getPage, mayWrite, request, upload } from './api.js';
import { attempt, confirmed, copyButton, html, pageLinks, placeholder, render, table } from './element.js';
import { watch } from './feed.js';
import { timeAgo } from './jobs.js';
import { count, size } from './text.js';

const { a, button, code, div, h1, input, label, nav, p, progress, span } = html;

const ROWS = 100;
/** Maximum number of requests, of 1,000 files each, with which one page of named files is searched. */
const SEARCHES_MAX = 20;

/** Returns a page of files, newest first, and the `after` of the next page if there is one. */
const loadFiles = (after, limit, signal) =>
  getPage(`/api/v1/files?last=1&limit=${limit}${after ? `&after=${after}` : ''}`, signal);

async function loadNamedFiles(after, signal) {
  const rows = [];
  let next = after;
  for (let searches = 0; searches < SEARCHES_MAX && rows.length < ROWS; searches++) {
    const page = await loadFiles(next, 1000, signal);
    rows.push(...page.rows.filter(({ name }) => name));
    next = page.next;
    if (!next) break;
  }
  return { rows, next };
}

export async function open(main, { parts, query, signal }) {
  const showsAll = parts[1] === 'all';
  const after = query.get('after');
  const [uploads, list] = [div({ 'aria-live': 'polite' }), div()];
  const picker = input({ type: 'file', multiple: true, class: 'unseen', id: 'picker' });
  const zone = div(
    { class: 'drop', hidden: !mayWrite() },
    picker,
    label({ class: 'button main', for: 'picker' }, 'Upload files'),
    span('or drop them anywhere on this page'),
  );
  const link = (title, href, isCurrent) => a({ href, 'aria-current': isCurrent && 'page' }, title);
  const lists = [link('Named files', '#/files', !showsAll), link('All files', '#/files/all', showsAll)];
  main.append(h1('Files'), zone, uploads, nav({ 'aria-label': 'Lists' }, lists), list);

  async function load() {
    const { rows, next } = await (showsAll ? loadFiles(after, ROWS, signal) : loadNamedFiles(after, signal));
    const remove = async ({ id, name }) => {
      const question = `Delete ${name ?? id}? The file is removed once no job uses it.`;
      if (!(await confirmed(question, 'Delete file'))) return;
      await attempt(() => request('DELETE', `/api/v1/files/${id}`).then(load));
    };
    const inputOf = ({ id, name }) => (name ? `${id}:${encodeURIComponent(name)}` : id);
    const columns = [
      ['File', ({ id, name }) => a({ href: downloadUrl(id, name), download: true }, name ?? code(id.slice(0, 13))), 'wide'],
      ['Size', ({ length }) => size(length), 'number'],
      ['Kind', (file) => file.class],
      ['Replicas', ({ replicas }) => replicas, 'number'],
      ['Used by', (file) => file.needed_by > 0 && count(file.needed_by), 'number'],
      ['Stored', (file) => timeAgo(file.stored_at), 'number'],
      [
        'Actions',
        (file) => [
          copyButton(file.id, 'Copy address'),
          mayWrite() && [
            a({ class: 'button small', href: `#/run?input=${inputOf(file)}` }, 'Use in a job'),
            button({ type: 'button', class: 'small grave', onclick: () => remove(file) }, 'Delete'),
          ],
        ],
        'actions',
      ],
    ];
    const empty = next
      ? placeholder('None of these files has a name. Older ones are on the next page.')
      : placeholder(`No ${showsAll ? '' : 'named '}files yet. To store one from a shell:`, 'zg file put data.csv');
    render(
      list,
      rows.length ? table('Files', columns, rows, ({ id }) => `file-${id}`) : empty,
      pageLinks(showsAll ? 'files/all' : 'files', after, next),
    );
  }

  async function uploadAll(files) {
    for (const file of files) {
      const bar = progress({ max: 1, value: 0, 'aria-label': file.name });
      const line = p({ class: 'upload' }, span(file.name), bar, span(size(file.size)));
      uploads.append(line);
      try {
        const { id } = await upload(file, (share) => (bar.value = share));
        line.replaceChildren(span(file.name), code(id), copyButton(id, 'Copy address'));
      } catch (error) {
        line.replaceChildren(span({ class: 'bad' }, `${file.name}: ${error.message}`));
      }
    }
    await load();
  }

  picker.onchange = () => attempt(() => uploadAll([...picker.files]));
  const onDrag = (event) => {
    event.preventDefault();
    zone.classList.toggle('over', event.type === 'dragover');
    if (event.type === 'drop' && mayWrite()) attempt(() => uploadAll([...event.dataTransfer.files]));
  };
  for (const kind of ['dragover', 'dragleave', 'drop']) document.addEventListener(kind, onDrag, { signal });
  await load();
  watch(load, signal, 30_000);
}
