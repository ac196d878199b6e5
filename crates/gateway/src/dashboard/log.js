// Shows a log as a terminal does: with colours, and with a carriage return overwriting the current line.

import { html } from './element.js';

const { div, span } = html;

/** A colour or another control sequence, a line end, or text. */
const PARTS = /\x1b\[([\d;]*)m|\x1b(?:\[[\d;?]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\))|\r|\n|[^\x1b\r\n]+|\x1b/g;
/** The beginning of a control sequence at the end of a text. */
const INCOMPLETE = /\x1b(?:\[[\d;?]*|\][^\x07\x1b]*)?$/;

/** Applies the `codes` of a colour sequence to a style, and returns the new style. */
function styled({ colour, bold }, codes) {
  const numbers = codes.split(';').map(Number);
  for (let at = 0; at < numbers.length; at += 1) {
    const code = numbers[at];
    if (code === 0) [colour, bold] = [null, false];
    else if (code === 1) bold = true;
    else if (code === 22) bold = false;
    else if (code === 39) colour = null;
    else if (code >= 30 && code < 38) colour = code - 30;
    else if (code >= 90 && code < 98) colour = code - 90;
    else if (code === 38 || code === 48) {
      const [kind, number] = numbers.slice(at + 1);
      if (code === 38) colour = kind === 5 && number < 16 ? number % 8 : null;
      at += kind === 5 ? 2 : 4;
    }
  }
  return { colour, bold };
}

/** Writes to the element `log`, keeping only the last `lengthMax` characters. */
export function terminal(log, lengthMax) {
  let [rest, line, style, sought] = ['', null, {}, ''];
  let [length, hasReturned] = [0, false];

  const filter = (element) => {
    element.hidden = !element.textContent.toLowerCase().includes(sought);
  };
  const put = (text) => {
    if (!line) log.append((line = div()));
    if (hasReturned) {
      length -= line.textContent.length;
      line.replaceChildren();
    }
    const classes = [style.colour != null && `colour${style.colour}`, style.bold && 'bold'].filter(Boolean).join(' ');
    line.append(classes ? span({ class: classes }, text) : text);
    length += text.length;
    hasReturned = false;
  };

  return {
    clear() {
      log.replaceChildren();
      [rest, line, style, length, hasReturned] = ['', null, {}, 0, false];
    },
    write(text) {
      text = rest + text;
      rest = INCOMPLETE.exec(text)?.[0] ?? '';
      const changed = new Set();
      for (const [part, codes] of text.slice(0, text.length - rest.length).matchAll(PARTS)) {
        if (codes !== undefined) style = styled(style, codes);
        else if (part === '\r') hasReturned = true;
        else if (part === '\n') {
          hasReturned = false;
          put('\n');
          line = null;
        } else if (part[0] !== '\x1b') put(part);
        if (line) changed.add(line);
      }
      if (sought) changed.forEach(filter);
      while (length > lengthMax && log.childElementCount > 1) {
        length -= log.firstChild.textContent.length;
        log.firstChild.remove();
      }
    },
    /** Shows only lines that contain this text, ignoring case. */
    search(text) {
      sought = text.toLowerCase();
      [...log.children].forEach(filter);
    },
  };
}
