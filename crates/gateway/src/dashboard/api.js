// Sends requests to the gateway with the user's access token.
//
// The token is kept in this tab's session storage. Downloads and events are requested by the browser itself, which
// cannot add the token, so `POST /session` also sets a cookie that allows reading only. With `zg ui`, the dashboard
// needs neither, because its token is part of every path.

/** Converts a gateway path to a relative URL, because a proxy may serve the gateway under a prefix. */
export const urlOf = (path) => path.replace(/^\//, '');

export const isPersonal = /^\/[0-9a-f]{32}\/$/.test(location.pathname);

const KEY = 'token';
const dialog = document.querySelector('#access');
let signingIn = null;

/** An error response of the gateway; status 0 means that there was no response. */
class RequestError extends Error {
  constructor(status, { code, message, hint } = {}) {
    super(message ?? `The gateway responded with status ${status}`);
    Object.assign(this, { status, code, hint });
  }
}

/** Starts a session, with the token from the page's address if there is one, and returns once the user is signed in. */
export async function signIn() {
  const token = new URLSearchParams(location.hash.slice(1)).get('token');
  if (token) {
    sessionStorage.setItem(KEY, token);
    // Remove the token from the address bar and from the browser's history.
    history.replaceState(null, '', location.pathname);
  }
  // Without a token, the cookie of another tab's session is enough to read.
  await (sessionStorage.getItem(KEY) ? request('POST', '/session') : getJson('/api/v1/status'));
}

export async function signOut() {
  sessionStorage.removeItem(KEY);
  await send('DELETE', '/session').catch((error) => {
    alert(`The session could not be ended: ${error.message}. To end it, remove its token with: zg token remove KEY`);
  });
  location.reload();
}

function withToken(headers) {
  const token = sessionStorage.getItem(KEY);
  return { ...headers, ...(token && { Authorization: `Bearer ${token}` }) };
}

async function send(method, path, { body, signal, headers } = {}) {
  const type = body && { 'Content-Type': 'application/json' };
  const options = { method, signal, body: body && JSON.stringify(body), headers: withToken({ ...type, ...headers }) };
  const response = await fetch(urlOf(path), options).catch((error) => {
    throw error.name === 'AbortError' ? error : new RequestError(0, { message: 'The gateway is not responding' });
  });
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({}));
  throw new RequestError(response.status, error);
}

/** Shows the sign-in dialog. Concurrent requests share one dialog. */
function askForToken() {
  const [field, message] = [dialog.querySelector('#token'), dialog.querySelector('[role=alert]')];
  signingIn ??= new Promise((signedIn) => {
    dialog.showModal();
    dialog.querySelector('form').onsubmit = async (event) => {
      event.preventDefault();
      sessionStorage.setItem(KEY, field.value.trim());
      try {
        await send('POST', '/session');
      } catch (error) {
        message.textContent = error.message;
        return;
      }
      message.textContent = field.value = '';
      dialog.close();
      signingIn = null;
      signedIn();
    };
    // Escape closes a dialog, but nothing works without a token.
    dialog.onclose = () => signingIn && dialog.showModal();
  });
  return signingIn;
}

/** Sends a request, with `body` as JSON. If the token is missing or refused, asks for one and sends it again. */
export async function request(method, path, options) {
  try {
    return await send(method, path, options);
  } catch (error) {
    if (error.status !== 401 || isPersonal) throw error;
    await askForToken();
    return request(method, path, options);
  }
}

export const getJson = async (path, signal) => (await request('GET', path, { signal })).json();
export const postJson = async (path, body, headers) => (await request('POST', path, { body, headers })).json();

/** The owner of the token: `{ account, ledger_id, scope }`. The dashboard offers only the changes that it may make. */
export const caller = {};

export const loadCaller = async (signal) => Object.assign(caller, await getJson('/api/v1/caller', signal));
export const mayWrite = () => caller.scope !== 'read';
export const mayAdminister = () => caller.scope === 'admin';
/** True for the caller's own jobs. Operators own all jobs. */
export const owns = (job) => caller.account === null || caller.account === job.owner;

/** Returns the rows of one page of a list, and the `after` of the next page if there is one. */
export async function getPage(path, signal) {
  const response = await request('GET', path, { signal });
  const next = response.headers.get('Link')?.match(/<([^>]*)>/)?.[1];
  return { rows: await response.json(), next: next && new URL(next, location).searchParams.get('after') };
}

/** Files of at least this many bytes are resumed if their upload is interrupted. */
const RESUMED_SIZE_MIN = 2 ** 24;
const [TRIES, PAUSE_MS] = [5, 3000];

/**
 * Uploads a file and calls `onProgress` with the fraction sent so far. A later upload of the same file resumes it, too.
 */
export async function upload(file, onProgress) {
  const key = { 'Idempotency-Key': encodeURIComponent(`${file.name} ${file.size} ${file.lastModified}`) };
  if (file.size < RESUMED_SIZE_MIN) return sendFrom(0, file, {}, onProgress);
  for (let tries = 1; ; tries++) {
    try {
      const headers = { ...key, 'Content-Range': `bytes */${file.size}` };
      const response = await request('POST', uploadUrl(file), { headers });
      const state = await response.json();
      if (response.status !== 202) return state;
      const range = `bytes ${state.received}-${file.size - 1}/${file.size}`;
      return await sendFrom(state.received, file, { ...key, 'Content-Range': range }, onProgress);
    } catch (error) {
      // Retrying does not help with other errors.
      if (![0, 408, 503].includes(error.status) || tries === TRIES) throw error;
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
  }
}

const uploadUrl = (file) => `/api/v1/files?name=${encodeURIComponent(file.name)}`;

function sendFrom(first, file, headers, onProgress) {
  return new Promise((resolve, reject) => {
    // `fetch` does not report the progress of an upload.
    const transfer = new XMLHttpRequest();
    transfer.open('POST', urlOf(uploadUrl(file)));
    for (const [name, value] of Object.entries(withToken(headers))) transfer.setRequestHeader(name, value);
    transfer.responseType = 'json';
    transfer.upload.onprogress = ({ loaded }) => onProgress(file.size ? (first + loaded) / file.size : 1);
    transfer.onerror = () => reject(new RequestError(0, { message: 'The upload was interrupted' }));
    transfer.onload = () => {
      if (transfer.status < 300) resolve(transfer.response);
      else reject(new RequestError(transfer.status, transfer.response?.error));
    };
    transfer.send(file.slice(first));
  });
}

/** The URL from which a stored file, or a piece of one, is downloaded. */
export const downloadUrl = (address, name) =>
  urlOf(`/api/v1/files/${encodeURIComponent(address)}${name ? `?name=${encodeURIComponent(name)}` : ''}`);
