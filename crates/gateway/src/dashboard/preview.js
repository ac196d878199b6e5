// Inline previews of output files: pictures, tables and text.

import { downloadUrl, request } from './api.js';
import { attempt, html, table } from './element.js';
import { size } from './text.js';

const { a, details, div, figcaption, figure, img, p, pre, summary } = html;

const PICTURE = /\.(png|jpe?g|gif|webp|svg)$/i;
const TABLE = /\.(csv|tsv)$/i;
/** Number of bytes shown from the start of a text file. */
const TEXT_MAX = 256 * 1024;
const ROWS_MAX = 200;

const baseName = (name) => name.split('/').pop();
const urlOf = ({ name, file }) => downloadUrl(file, baseName(name));

export const isPicture = ({ name, file }) => Boolean(file) && PICTURE.test(name);

export const thumbnail = (output) => img({ src: urlOf(output), alt: output.name, title: output.name, loading: 'lazy' });

/** The pictures among `outputs`, side by side. */
export function gallery(outputs) {
  const picture = (output) =>
    figure(
      a({ href: urlOf(output), download: true }, img({ src: urlOf(output), alt: output.name, loading: 'lazy' })),
      figcaption(output.name),
    );
  return outputs.some(isPicture) && div({ class: 'gallery' }, outputs.filter(isPicture).map(picture));
}

/** Parses CSV or TSV text into rows. A quoted value may contain separators, line ends and doubled quotes. */
export function parseTable(text, separator) {
  const rows = [[]];
  const value = new RegExp(`("(?:[^"]|"")*"?|[^${separator}\\r\\n]*)(${separator}|\\r?\\n|\\r|$)`, 'y');
  while (value.lastIndex < text.length) {
    const [, cell, end] = value.exec(text);
    rows.at(-1).push(cell.startsWith('"') ? cell.slice(1).replace(/"$/, '').replaceAll('""', '"') : cell);
    if (end !== separator) rows.push([]);
  }
  return rows.filter((row) => row.length > 0);
}

function show(name, text) {
  if (text.includes('\0')) return p({ class: 'note' }, 'This file is not text.');
  if (!TABLE.test(name)) return pre({ tabindex: 0 }, text);
  const [titles, ...rows] = parseTable(text, /tsv$/i.test(name) ? '\t' : ',');
  if (!titles) return p({ class: 'note' }, 'This table is empty.');
  const columns = titles.map((title, at) => [title, (row) => row[at] ?? '']);
  return table(name, columns, rows.slice(0, ROWS_MAX));
}

/** The beginning of a file, loaded when it is opened. */
export function preview(output) {
  const content = div();
  const load = () =>
    attempt(async () => {
      const headers = { Range: `bytes=0-${TEXT_MAX - 1}` };
      const text = await (await request('GET', urlOf(output), { headers })).text();
      const note = output.length > TEXT_MAX && p({ class: 'note' }, `Showing the first ${size(TEXT_MAX)}.`);
      content.replaceChildren(...[note, show(output.name, text)].filter(Boolean));
    });
  return details({ ontoggle: ({ target }) => target.open && !content.firstChild && load() }, summary(output.name), content);
}
