// Shows the view that the page's address names, and handles the keyboard.
//
// Each view is a module with `open(main, { parts, query, signal })`, which fills `main` and returns when there is something
// to show. `signal` aborts when the user leaves the view, or the session ends.

import { caller, getJson, isPersonal, loadCaller, mayWrite, session } from './api.js';
import { errorBox, html, notify } from './element.js';
import { feed, readStatus, throttled, watch } from './feed.js';
import './history.js';
import { joinSession, signOut } from './session.js';
import { accountName, ago, elapsed } from './text.js';

const VIEWS = {
  '': 'overview',
  jobs: 'jobs',
  nodes: 'nodes',
  run: 'run',
  files: 'files',
  tasks: 'tasks',
  usage: 'usage',
  ledger: 'ledger',
};
/** Views by the key that follows `g`. */
const SHORTCUTS = { o: '', j: 'jobs', n: 'nodes', r: 'run', f: 'files', t: 'tasks', l: 'ledger' };
/** The views that stay out of the menu until one of their lists has an entry. */
const RARE_VIEWS = {
  tasks: ['/task/'],
  ledger: ['protocols', 'market/workers', 'market/agreements', 'reservations'].map((list) => `/api/v1/${list}`),
};
const THEME = 'theme';
const prefersDark = matchMedia('(prefers-color-scheme: dark)');

let view = new AbortController();
/** The scroll positions of the window and of the table of results, by address. */
const scrollPositions = new Map();
let shown = '';

function moduleOf([name, id, chunk]) {
  if (name === 'jobs' && id) return chunk ? 'chunk' : 'job';
  return Object.hasOwn(VIEWS, name) && VIEWS[name];
}

function showCaller() {
  document.querySelector('#caller').textContent = accountName(caller.account) + (mayWrite() ? '' : ', read only');
  document.querySelector('#run').hidden = !mayWrite();
}

async function showUsedViews() {
  for (const [name, lists] of Object.entries(RARE_VIEWS)) {
    const link = document.querySelector(`nav.places a[href='#/${name}']`);
    if (!link?.hidden) continue;
    // A cluster may have no ledger.
    const entries = await Promise.all(lists.map((list) => getJson(`${list}?limit=1`).catch(() => [])));
    if (entries.flat().length > 0) link.hidden = false;
  }
}

async function showView() {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?');
  const parts = path.split('/');
  scrollPositions.set(shown, [scrollY, document.querySelector('.sortable')?.scrollTop]);
  view.abort();
  view = new AbortController();
  const signal = AbortSignal.any([view.signal, session.ending.signal]);
  document.querySelector('main').setAttribute('aria-busy', 'true');
  const main = html.main({ id: 'main', tabindex: -1 });
  try {
    const name = moduleOf(parts);
    if (!name) throw new Error(`Page not found: “${path}”`);
    const [module] = await Promise.all([import(`./${name}.js`), loadCaller(signal)]);
    showCaller();
    await module.open(main, { parts: parts.map(decodeURIComponent), query: new URLSearchParams(query), signal });
  } catch (error) {
    if (signal.aborted) return;
    main.replaceChildren(errorBox(error), html.a({ class: 'button', href: '#/' }, 'Overview'));
    // The next status shows that the gateway and the masters respond again.
    if ([0, 503].includes(error.status)) feed.addEventListener('status', showView, { signal });
  }
  if (signal.aborted) return;
  document.querySelector('main').replaceWith(main);
  notify('');
  document.title = `${main.querySelector('h1')?.textContent ?? 'Error'} · Ziggurat`;
  for (const link of document.querySelectorAll('nav.places a')) {
    const isCurrent = link.hash.slice(2) === parts[0];
    link.ariaCurrent = isCurrent ? 'page' : null;
    link.hidden &&= !isCurrent;
  }
  (main.querySelector('[data-first]') ?? main).focus({ preventScroll: true });
  const [top, tableTop] = scrollPositions.get(location.hash) ?? [];
  if (shown !== location.hash) scrollTo(0, top ?? 0);
  main.querySelector('.sortable')?.scrollTo(0, tableTop ?? 0);
  shown = location.hash;
}

function switchTheme() {
  const theme = localStorage.getItem(THEME) ?? (prefersDark.matches ? 'dark' : 'light');
  localStorage.setItem(THEME, theme === 'dark' ? 'light' : 'dark');
  applyTheme();
}

function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(THEME) ?? '';
  feed.dispatchEvent(new Event('theme'));
}

/** Focuses the link in the next row of a list, or in the previous one. */
function moveFocus(by) {
  const links = [...document.querySelectorAll('main tbody tr')].map((row) => row.querySelector('a')).filter(Boolean);
  const at = links.findIndex((link) => link.closest('tr').contains(document.activeElement));
  links[Math.min(Math.max(at + by, 0), links.length - 1)]?.focus();
}

const showHelp = () => document.querySelector('#help').showModal();

let isAfterG = false;
function onKey(event) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector('dialog[open]')) return;
  if (target.matches('input, textarea, select')) {
    if (key === 'Escape') target.blur();
    return;
  }
  // Outside a list, the arrow keys scroll.
  const isInList = Boolean(target.closest('tbody'));
  const wasAfterG = isAfterG;
  isAfterG = key === 'g';
  if (wasAfterG && key in SHORTCUTS) location.hash = `#/${SHORTCUTS[key]}`;
  else if (key === 'j' || (isInList && key === 'ArrowDown')) moveFocus(1);
  else if (key === 'k' || (isInList && key === 'ArrowUp')) moveFocus(-1);
  else if (key === '/') document.querySelector('main [type=search]')?.focus();
  else if (key === '?') showHelp();
  else return;
  event.preventDefault();
}

history.scrollRestoration = 'manual';
feed.addEventListener('status', () => {
  for (const time of document.querySelectorAll('time')) time.textContent = ago(elapsed(time.dateTime));
});
applyTheme();
prefersDark.addEventListener('change', applyTheme);
document.querySelector('#switch-theme').onclick = switchTheme;
document.querySelector('#show-help').onclick = showHelp;
document.querySelector('#sign-out').onclick = signOut;
document.querySelector('#sign-out').hidden = isPersonal;
document.querySelector('#skip').onclick = (event) => {
  // The fragment of the address names the view.
  event.preventDefault();
  document.querySelector('main').focus();
};

function onAddress({ oldURL }) {
  document.querySelector('#help').close();
  // A view may have added the user's choices to its address.
  shown = new URL(oldURL).hash;
  showView();
  updateMenu();
}

const { signal } = session.ending;
const updateMenu = throttled(showUsedViews, signal, 5000);
if (await joinSession()) {
  document.addEventListener('keydown', onKey, { signal });
  addEventListener('hashchange', onAddress, { signal });
  feed.addEventListener('gone', showView, { signal });
  watch(readStatus, signal);
  showView();
  updateMenu();
}
