// Signs in and out at a shared gateway.
//
// All tabs of a browser share one session: its cookie, and its key in local storage. The token is not kept. A page
// belongs to the session with which it was loaded. When that ends or is replaced, the page is cleared for good.

import { isPersonal, send, session } from './api.js';
import { sentence } from './text.js';

/** A proxy may serve several gateways under one origin. */
const STORED_KEY = `session ${location.pathname}`;

const dialog = /** @type {HTMLDialogElement} */ (document.querySelector('#access'));
const form = /** @type {HTMLFormElement} */ (dialog.querySelector('form'));
const reasonLine = /** @type {HTMLElement} */ (dialog.querySelector('[role=alert]'));
const continueButton = /** @type {HTMLElement} */ (dialog.querySelector('#continue'));

/** @param {unknown} error */
const messageOf = (error) => sentence(/** @type {Error} */ (error).message);

/**
 * Clears the page, and shows the sign-in dialog.
 * @param {string} reason
 */
function askForToken(reason) {
  session.ending.abort();
  document.title = 'Sign in · Ziggurat';
  reasonLine.textContent = reason;
  continueButton.hidden = [null, session.key].includes(localStorage.getItem(STORED_KEY));
  if (dialog.open) return;

  const header = document.createElement('header');
  header.append(...document.querySelectorAll('.mark'));
  document.body.replaceChildren(header, dialog);
  dialog.showModal();
}

/**
 * Begins a session. Returns false, and says why, if the token is refused.
 * @param {string} token
 */
async function signIn(token) {
  try {
    // A header cannot hold every character.
    const headers = { Authorization: `Bearer ${encodeURIComponent(token.trim())}` };
    const key = await (await send('POST', '/session', { headers })).text();
    localStorage.setItem(STORED_KEY, key);
    session.key = key;
    return true;
  } catch (error) {
    askForToken(messageOf(error));
    return false;
  }
}

export async function signOut() {
  localStorage.removeItem(STORED_KEY);
  session.key = null;
  askForToken('Signing out…');
  try {
    await send('DELETE', '/session');
    askForToken('You have signed out.');
  } catch (error) {
    askForToken(`The session could not be ended. ${messageOf(error)} To end it, remove its token: zg token remove KEY`);
  }
}

function checkStoredKey() {
  const key = localStorage.getItem(STORED_KEY);
  if (key !== session.key) askForToken(key ? 'Another tab has signed in.' : 'You have signed out in another tab.');
}

/** Joins the browser's session, or begins one with the token in the page's address. Returns false if there is none. */
export async function joinSession() {
  if (isPersonal) return true;

  session.key = localStorage.getItem(STORED_KEY);
  session.onRefused = (/** @type {Error} */ error) => askForToken(messageOf(error));
  // A page that the browser restores from its cache has received no events.
  for (const kind of ['storage', 'pageshow']) addEventListener(kind, checkStoredKey);
  addEventListener('hashchange', () => location.hash.startsWith('#token=') && location.reload());
  continueButton.onclick = () => location.reload();
  // Escape closes a dialog, but there is nothing behind this one.
  dialog.onclose = () => dialog.showModal();
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (await signIn(form.token.value)) location.reload();
  };

  const token = new URLSearchParams(location.hash.slice(1)).get('token');
  if (token !== null) {
    // Remove the token from the address bar and from the browser's history.
    history.replaceState(null, '', location.pathname);
    await signIn(token);
  } else if (!session.key) {
    askForToken('');
  }
  return !session.ending.signal.aborted;
}
