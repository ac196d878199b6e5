// Formats numbers and times, and parses the fields of forms.

const grouped = new Intl.NumberFormat('en');
const UNITS = ['bytes', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

/** The units in which `size` and `duration` write, with their bytes and seconds. */
export const SIZE_UNITS = new Map(UNITS.map((unit, power) => [unit, 1024 ** power]));
export const DURATION_UNITS = new Map(Object.entries({ µs: 1e-6, ms: 1e-3, s: 1, min: 60, h: 3600, d: 86_400 }));

export const count = (number) => grouped.format(number);

/** `1 file`, `2 files`. */
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;

/** The API has no name for the account of the operators. */
export const accountName = (account) => account ?? 'operator';

/** Makes a sentence of a message of the gateway. */
export const sentence = (message) => `${message.charAt(0).toUpperCase()}${message.slice(1).replace(/\.$/, '')}.`;

export const cellText = (value) => (typeof value === 'object' ? JSON.stringify(value) : `${value}`);

export const isNumber = (value) => `${value}`.trim() !== '' && Number.isFinite(Number(`${value}`));

/** Rounds all numbers alike, so that they keep their order. One that has lost digits keeps its trailing zeros. */
export function shortNumber(number, digits = 6) {
  if (Math.abs(number) >= 10 ** digits && Number.isSafeInteger(Math.round(number))) return `${Math.round(number)}`;
  const rounded = Math.abs(number) < 1e-4 ? number.toExponential(digits - 1) : number.toPrecision(digits);
  return Number(rounded) === number ? `${number}` : rounded;
}

const natural = new Intl.Collator('en', { numeric: true });

/** Orders numbers by size, also if they are written as text, and before all other texts. */
export function compare(one, other) {
  if (isNumber(one) && isNumber(other)) return one - other;
  return isNumber(other) - isNumber(one) || natural.compare(one, other);
}

export function size(bytes) {
  const unit = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), UNITS.length - 1);
  const value = bytes / 1024 ** unit;
  return `${unit && value < 10 ? value.toFixed(1) : Math.round(value)} ${UNITS[unit]}`;
}

export function duration(seconds) {
  if (seconds < 0.0009995) return `${Math.max(0, Math.round(seconds * 1e6))} µs`;
  if (seconds < 0.995) return `${Number((seconds * 1000).toPrecision(2))} ms`;
  if (seconds < 59.5) return `${Number(seconds.toPrecision(2))} s`;
  const [minutes, hours, days] = [60, 3600, 86400].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days} d ${hours % 24} h`;
  return hours ? `${hours} h ${minutes % 60} min` : `${minutes} min ${Math.floor(seconds % 60)} s`;
}

/** Seconds since 1970. `Date` alone would drop the microseconds. */
export const toSeconds = (time) => Date.parse(time) / 1000 + (parseInt(time.slice(23), 10) || 0) / 1e6;

/** Seconds from one time to another, or until now. */
export const elapsed = (from, to) => (to ? toSeconds(to) : Date.now() / 1000) - toSeconds(from);

/** `5 min ago`. Clocks of two machines differ, so a time in the future reads `just now`. */
export function ago(seconds) {
  return seconds < 1 ? 'just now' : `${duration(Math.floor(seconds)).replace(/ \d+ (s|min|h)$/, '')} ago`;
}

export const localTime = (time) => new Date(time).toLocaleString();

/** Splits a command line into words as a shell does, without expansions; `null` if a quote is not closed. */
export function words(line) {
  const found = [];
  let word = null;
  let quote = '';
  for (let at = 0; at < line.length; at++) {
    const letter = line[at];
    const next = line[at + 1];
    if (letter === '\\' && quote !== "'" && next !== undefined && (!quote || '"\\$`\n'.includes(next))) {
      at++;
      word = (word ?? '') + (next === '\n' ? '' : next);
    } else if (quote ? letter === quote : letter === '"' || letter === "'") {
      quote = quote ? '' : letter;
      word ??= '';
    } else if (!quote && /\s/.test(letter)) {
      if (word !== null) found.push(word);
      word = null;
    } else {
      word = (word ?? '') + letter;
    }
  }
  if (word !== null) found.push(word);
  return quote ? null : found;
}

/** Quotes a word for a shell if necessary. A placeholder needs no quotes, and `--shell` refuses them. */
export const quoted = (word) => (/^([\w@%+=:,./-]|\{(#|\w+(\.\w+)?)\})+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

/** The lines of a text, trimmed, without empty ones. */
export const lines = (text) => text.match(/\S.*\S|\S/g) ?? [];

/** A value that would not survive as part of a trimmed line is written as a JSON string. */
export const inLine = (value) => (/^["\s]|\s$|[\0-\x1f\u2028\u2029]/.test(value) ? JSON.stringify(value) : value);

/** The reverse of `inLine`. */
export function fromLine(text) {
  try {
    return text.startsWith('"') ? JSON.parse(text) : text;
  } catch {
    return text;
  }
}

/** The lines of the form `NAME=value`, each with its value as `fromLine` reads it. */
export const assignments = (text) => lines(text).map((line) => line.replace(/(?<==).*/, fromLine));

/** The texts `NAME=value` for the fields of an object. */
export const pairTexts = (object) => Object.entries(object).map((pair) => pair.join('='));

/** Hours with three significant digits, or as a whole number. */
export function usageHours(hours) {
  if (hours > 0 && hours < 0.001) return '< 0.001';
  return hours < 100 ? `${Number(hours.toPrecision(3))}` : count(Math.round(hours));
}

export const usagePart = (used, held) => (held > 0 ? `${Math.round((100 * used) / held)} %` : '');
