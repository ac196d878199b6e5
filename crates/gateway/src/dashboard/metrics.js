// Collects the numbers in the JSON lines that a chunk prints. Each update requests only the new bytes of its log.

import { request } from './api.js';

/** The field that numbers the JSON lines of a log. */
export const LINE = 'line number';
/** A log is not read further if this many bytes at its beginning have no JSON line. */
const PLAIN_SIZE_MAX = 2 ** 20;
/** If a field has this many values, every second one is dropped. */
const POINTS_MAX = 2000;
const FIELDS_MAX = 100;
/** A string, or one of the words that Python prints for a number that JSON cannot express. */
const STRING_OR_ODD_NUMBER = /("(?:[^"\\]|\\.)*")|NaN|Infinity/g;

/** The numeric fields of a line, as pairs. There are none unless the line is a JSON object. */
export function numericFields(line) {
  if (!line.trimStart().startsWith('{')) return [];
  try {
    const object = JSON.parse(line.replace(STRING_OR_ODD_NUMBER, (_, string) => string ?? '1e999'));
    return Object.entries(object).filter(([, value]) => typeof value === 'number');
  } catch {
    return [];
  }
}

/** Evenly spaced records that have one field, and the last such record. */
class Series {
  #kept = [];
  #stride = 1;
  count = 0;
  last = null;

  add(record) {
    if (this.count % this.#stride === 0) this.#kept.push(record);
    this.count += 1;
    this.last = record;
    if (this.#kept.length < POINTS_MAX) return;

    this.#kept = this.#kept.filter((_, at) => at % 2 === 0);
    this.#stride *= 2;
  }

  get records() {
    return this.#kept.at(-1) === this.last ? this.#kept : [...this.#kept, this.last];
  }
}

/** The metrics of one attempt. A record maps the fields of a line, and `LINE`, to their values. */
export class Metrics {
  /** The series of each field, by name. */
  series = new Map();
  #url;
  #offset = 0;
  #decoder = new TextDecoder();
  #incompleteLine = '';
  #lineCount = 0;
  #isComplete = false;

  constructor(url) {
    this.#url = url;
  }

  /** Reads the new output. `isLast` means that the attempt has ended. */
  async update(isLast, signal) {
    if (this.#isComplete) return;
    const { body } = await request('GET', `${this.#url}&offset=${this.#offset}`, { signal });

    const reader = body.getReader();
    for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
      this.#offset += piece.value.length;
      this.#addText(this.#decoder.decode(piece.value, { stream: true }));
      if (this.#lineCount === 0 && this.#offset > PLAIN_SIZE_MAX) {
        this.#isComplete = true;
        return reader.cancel();
      }
    }

    if (isLast) this.#addText('\n');
    this.#isComplete = isLast;
  }

  #addText(text) {
    const lines = (this.#incompleteLine + text).split(/[\r\n]/);
    this.#incompleteLine = lines.pop();

    for (const fields of lines.map(numericFields).filter((it) => it.length > 0)) {
      const record = new Map(fields).set(LINE, ++this.#lineCount);
      for (const [name] of fields) {
        if (!this.series.has(name) && this.series.size < FIELDS_MAX) this.series.set(name, new Series());
        this.series.get(name)?.add(record);
      }
    }
  }
}
