// Creates the dashboard's elements and updates them in place.
//
// Names, commands and logs come from any user, so strings always become text nodes, never markup.

const SVG = 'http://www.w3.org/2000/svg';

function build(element, [first, ...rest]) {
  const hasAttributes = first?.constructor === Object;
  for (const [name, value] of Object.entries(hasAttributes ? first : {})) {
    if (typeof value === 'function') element[name] = value;
    else if (value !== undefined && value !== null && value !== false)
      element.setAttribute(name, value === true ? '' : value);
  }
  const children = (hasAttributes ? rest : [first, ...rest]).flat(Infinity);
  element.append(...children.filter((child) => child !== undefined && child !== null && child !== false));
  return element;
}

function builder(create) {
  const get = (_, tag) => {
    return (...parts) => build(create(tag), parts);
  };
  return new Proxy({}, { get });
}

/** `html.p({ class: 'quiet' }, 'text', element, …)`. Attributes are optional; children that are `false` are skipped. */
export const html = builder((tag) => document.createElement(tag));
export const svg = builder((tag) => document.createElementNS(SVG, tag));

/** Attributes of an SVG that stretches to the available width. */
export const stretched = (width, height, label) => ({
  viewBox: `0 0 ${width} ${height}`,
  preserveAspectRatio: 'none',
  role: 'img',
  'aria-label': label,
});

/** Replaces the children of `element`, reusing those that stay so that focus, selection and scroll position are kept. */
export function render(element, ...children) {
  updateChildren(element, build(document.createDocumentFragment(), children));
}

function updateChildren(old, fresh) {
  // Table rows have ids, so a row that moves keeps its element.
  const known = new Map([...old.children].filter((child) => child.id).map((child) => [child.id, child]));
  let next = old.firstChild;
  for (const child of [...fresh.childNodes]) {
    const same = child.id ? known.get(child.id) : next;
    if (!same || same.nodeName !== child.nodeName || same.id !== (child.id ?? same.id)) {
      old.insertBefore(child, next);
      continue;
    }
    if (same !== next) old.insertBefore(same, next);
    next = same.nextSibling;
    if (child.nodeType === Node.ELEMENT_NODE) update(same, child);
    else if (same.data !== child.data) same.data = child.data;
  }
  while (next) {
    const after = next.nextSibling;
    next.remove();
    next = after;
  }
}

function update(old, fresh) {
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  old.onclick = fresh.onclick;
  updateChildren(old, fresh);
}

const plainHeading = ([title, , kind]) => html.th({ class: kind, scope: 'col' }, title);

/** A table with columns `[title, row => cell, class]`. On narrow screens each cell shows its column's title. */
export function table(label, columns, rows, id = () => undefined, heading = plainHeading) {
  const { caption, table, tbody, td, thead, tr } = html;
  const cells = (row) => columns.map(([title, cell, kind]) => td({ class: kind, 'data-title': title }, cell(row)));
  return table(
    caption({ class: 'unseen' }, label),
    thead(tr(columns.map(heading))),
    tbody(rows.map((row) => tr({ id: id(row) }, cells(row)))),
  );
}

/** A definition list of `[term, value]` pairs. Pairs with an empty value are left out. */
export function definitions(pairs) {
  const { dd, div, dl, dt } = html;
  return dl(pairs.filter(([, value]) => value || value === 0).map(([term, value]) => div(dt(term), dd(value))));
}

/** A labelled field of a form, with a short help text. */
export function formRow(title, field, help, more) {
  const { div, label, small } = html;
  return div({ class: 'row' }, label({ for: field.id }, title), field, more, help && small(help));
}

/** Links to the first and the next page of a list. */
export function pageLinks(path, after, next) {
  const link = (label, query) => html.a({ class: 'button', href: `#/${path}${query}` }, label);
  return html.div(
    { class: 'pages' },
    after && link('First', ''),
    next && link('Next', `?after=${encodeURIComponent(next)}`),
  );
}

/** Shown instead of an empty list, with a command that would add an entry. */
export function placeholder(text, command) {
  const { code, div, p } = html;
  return div({ class: 'placeholder' }, p(text), command && p(code(command)));
}

/** Shows a short message at the bottom of the page for 8 seconds. */
export function notify(text) {
  const line = document.querySelector('#notice');
  line.textContent = text;
  clearTimeout(notify.timer);
  notify.timer = setTimeout(() => line.replaceChildren(), 8000);
}

export function errorBox(error) {
  const { p, span } = html;
  return p({ class: 'problem', role: 'alert' }, error.message, error.hint && span({ class: 'hint' }, error.hint));
}

/** Runs `action` and shows its error, if any, as a notification. */
export async function attempt(action) {
  try {
    return await action();
  } catch (error) {
    if (error.name !== 'AbortError') notify(error.hint ? `${error.message}. ${error.hint}` : error.message);
  }
}

/** A button that changes something. It ignores the second click of a double click, which was meant for the old page. */
export function actionButton(label, action, kind) {
  return html.button({ type: 'button', class: kind, onclick: ({ detail }) => detail < 2 && attempt(action) }, label);
}

/** Asks for confirmation of an action that cannot be undone; `verb` is the label of the button that confirms. */
export function confirmed(question, verb) {
  const dialog = document.querySelector('#confirm');
  dialog.querySelector('p').textContent = question;
  dialog.querySelector('[value=yes]').textContent = verb;
  dialog.returnValue = '';
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener('close', () => resolve(dialog.returnValue === 'yes'), { once: true });
  });
}

export function copyButton(text, label = 'Copy') {
  const copy = () =>
    attempt(async () => {
      await navigator.clipboard.writeText(text);
      notify(`Copied ${text}`);
    });
  return html.button({ type: 'button', class: 'small', onclick: copy }, label);
}
