// Stored files, with upload and download.
//
// A file is identified by the hash of its content. Its name is only for display.

import { downloadUrl, getPage, request, upload } from './api.js';
import { attempt, confirmed, copyButton, html, pageLinks, placeholder, render, table } from './element.js';
import { feed } from './feed.js';
import { timeAgo } from './jobs.js';
import { count, size } from './text.js';

const { a, button, code, div, h1, input, label, p, progress, span } = html;

export async function open(main, { query, signal }) {
  const after = query.get('after');
  const [uploads, list] = [div({ 'aria-live': 'polite' }), div()];
  const picker = input({ type: 'file', multiple: true, class: 'unseen', id: 'picker' });
  const zone = div(
    { class: 'drop' },
    picker,
    label({ class: 'button main', for: 'picker' }, 'Upload files'),
    span('or drop them anywhere on this page'),
  );
  main.append(h1('Files'), zone, uploads, list);

  async function load() {
    const { rows, next } = await getPage(`/api/v1/files?last=1${after ? `&after=${after}` : ''}`, signal);
    const remove = async ({ id, name }) => {
      const question = `Delete ${name ?? id}? The file is removed once no job uses it.`;
      if (!(await confirmed(question, 'Delete file'))) return;
      await attempt(() => request('DELETE', `/api/v1/files/${id}`).then(load));
    };
    const inputOf = ({ id, name }) => (name ? `${id}:${encodeURIComponent(name)}` : id);
    const columns = [
      [
        'File',
        ({ id, name }) => [
          a({ href: downloadUrl(id, name), download: true }, name ?? code(id.slice(0, 13))),
          name && code(id.slice(0, 8)),
        ],
        'wide',
      ],
      ['Size', ({ length }) => size(length), 'number'],
      ['Kind', (file) => file.class],
      ['Copies', ({ copies }) => copies, 'number'],
      ['Used by', (file) => file.needed_by > 0 && count(file.needed_by), 'number'],
      ['Stored', (file) => timeAgo(file.stored_at), 'number'],
      [
        'Actions',
        (file) => [
          copyButton(file.id, 'Copy address'),
          a({ class: 'button small', href: `#/run?input=${inputOf(file)}` }, 'Use in a job'),
          button({ type: 'button', class: 'small grave', onclick: () => remove(file) }, 'Delete'),
        ],
      ],
    ];
    render(
      list,
      rows.length
        ? table('Files', columns, rows, ({ id }) => `file-${id}`)
        : placeholder('No files yet. Upload one here, or from a shell:', 'zg file put data.csv'),
      pageLinks('files', after, next),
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
    if (event.type === 'drop') attempt(() => uploadAll([...event.dataTransfer.files]));
  };
  for (const kind of ['dragover', 'dragleave', 'drop']) document.addEventListener(kind, onDrag, { signal });
  feed.addEventListener('refresh', () => attempt(load), { signal });
  await load();
}
