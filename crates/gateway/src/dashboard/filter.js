// The filter of a table of results. Each term is a comparison such as `lr<0.1`, or text that a row contains.
//
// A term that cannot be understood is an error. Otherwise its empty or complete table would look like an answer.

import { cellText, compare, shortNumber } from './text.js';

/** @typedef {{ name: string, title: string, value: (row: object) => unknown, units?: Map<string, number> }} Column */
/** @typedef {{ text: string, test: (row: object) => boolean }} Term */

const QUOTED = `"[^"]*"|'[^']*'`;
const WORD = String.raw`${QUOTED}|(?!["'])(?:[^\s<>=!]|!(?!=))+`;
const SIGN = '[<>]=?|[=!]?=';
const TERM = new RegExp(String.raw`\s*(${WORD})(?:\s*(${SIGN})\s*(${QUOTED}|(?!["'])\S+)?)?`, 'gy');
/** The orders of a cell and a value that each sign accepts. NaN is unequal to every number. */
const ORDERS = new Map(
  Object.entries({ '<': [-1], '<=': [-1, 0], '=': [0], '==': [0], '>=': [0, 1], '>': [1], '!=': [-1, 1, NaN] }),
);

/** @param {string} word */
const unquoted = (word) => (/^["']/.test(word) ? word.slice(1, -1) : word);

/**
 * @param {Column} column
 * @param {object} row
 */
function textOf(column, row) {
  const value = column.value(row) ?? null;
  return value === null ? null : cellText(value);
}

/**
 * A number as the table rounds it, which is what users copy.
 * @param {Column} column
 * @param {object} row
 */
function shownText(column, row) {
  const value = column.value(row);
  return typeof value === 'number' ? shortNumber(value) : null;
}

/**
 * Integers stay exact, also those of 64 bits. Returns null for text that is no number.
 * @param {string | null} text
 */
function numberOf(text) {
  if (text === null) return null;
  if (/^[-+]?\d+$/.test(text)) return BigInt(text);
  if (/^[-+]?inf(inity)?$/i.test(text)) return text.startsWith('-') ? -Infinity : Infinity;
  return /^[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?$/i.test(text) ? Number(text) : null;
}

/**
 * @param {string | null} text
 * @param {string} wanted
 */
function orderOf(text, wanted) {
  if (text === null) return null;
  if (text === wanted) return 0;

  const number = numberOf(text);
  const wantedNumber = numberOf(wanted);
  if (wantedNumber === null) return Math.sign(compare(text, wanted)) || 1;
  if (number === null) return NaN;
  return Number(number > wantedNumber) - Number(number < wantedNumber);
}

/**
 * @param {Column[]} columns
 * @param {string} name
 */
function findColumn(columns, name) {
  /** @param {string} other */
  const isSimilar = (other) => other.toLowerCase() === name.toLowerCase();
  const column =
    columns.find((column) => column.name === name) ??
    columns.find((column) => column.title === name) ??
    columns.find((column) => isSimilar(column.name) || isSimilar(column.title));
  if (column) return column;

  const names = columns.map((column) => column.name).join(', ');
  throw new Error(`There is no column “${name}”. The columns are ${names}. Put quotes around text, or a name with spaces.`);
}

/**
 * Converts a number with one of the column's units, such as `5min`.
 * @param {Column} column
 * @param {string} text
 */
function withoutUnit(column, text) {
  const [, number, unit] = /^([\d.]+)(.*)$/.exec(text) ?? [];
  const factor = column.units?.get(unit);
  return factor ? `${Number(number) * factor}` : text;
}

/**
 * @param {Column} column
 * @param {string} sign
 * @param {string} typed
 * @param {object[]} rows
 * @returns {Term['test']}
 */
function comparison(column, sign, typed, rows) {
  const texts = rows.map((row) => textOf(column, row));
  const isSimilar = (/** @type {string | null} */ text) => text?.toLowerCase() === typed.toLowerCase();
  const wanted = texts.includes(typed) ? typed : (texts.find(isSimilar) ?? withoutUnit(column, typed));

  const isEquality = !/[<>]/.test(sign);
  const isAmongValues = isEquality && texts.includes(wanted);
  if (numberOf(wanted) === null && !isAmongValues && texts.some((text) => numberOf(text) !== null)) {
    const units = column.units ? ` Its units are ${[...column.units.keys()].join(', ')}.` : '';
    throw new Error(`“${typed}” is not a number. Write ${column.title} as in 0.5 or 1e-3.${units}`);
  }

  /** @type {(number | null)[]} */
  const accepted = ORDERS.get(sign) ?? [];
  return (row) => {
    const isAsShown = isEquality && shownText(column, row) === wanted;
    return accepted.includes(isAsShown ? 0 : orderOf(textOf(column, row), wanted));
  };
}

/**
 * Throws an error that names the wrong part of `filter`.
 * @param {string} filter
 * @param {Column[]} columns
 * @param {object[]} rows
 * @returns {Term[]}
 */
export function parseFilter(filter, columns, rows) {
  const terms = [];
  let end = 0;
  for (const [whole, word, sign, value] of filter.matchAll(TERM)) {
    const text = whole.trim();
    end += whole.length;
    if (sign && value === undefined) throw new Error(`“${text}” needs a value. A quote must be closed.`);

    const sought = unquoted(word).toLowerCase();
    /** @type {Term['test']} */
    const contains = (row) =>
      columns.some((column) => textOf(column, row)?.toLowerCase().includes(sought) || shownText(column, row) === sought);
    const test = sign ? comparison(findColumn(columns, unquoted(word)), sign, unquoted(value), rows) : contains;
    terms.push({ text, test });
  }

  const rest = filter.slice(end).trim();
  if (rest) throw new Error(/^["']/.test(rest) ? `The quote in ${rest} is not closed.` : `“${rest}” names no column.`);
  return terms;
}
