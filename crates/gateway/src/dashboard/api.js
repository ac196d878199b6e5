// Sends requests to the gateway.
//
// At a shared gateway, they carry the key of the session: see session.js. With `zg ui`, the token is part of every path.

/** Converts a gateway path to a relative URL, because a proxy may serve the gateway under a prefix. */
export const urlOf = (path) => path.replace(/^\//, '');

export const isPersonal = /^\/[0-9a-f]{32}\/$/.test(location.pathname);

/** The session of this page. `ending` aborts all its requests. */
export const session = {
  key: /** @type {string | null} */ (null),
  ending: new AbortController(),
  /** Called with the error if the gateway no longer accepts the session. */
  onRefused: /** @type {Function} */ (() => {}),
  /** Called after each request that has changed something. */
  onChanged: /** @type {Function} */ (() => {}),
};

/** An error response of the gateway; status 0 means that there was no response. */
class RequestError extends Error {
  constructor(status, { code, message, field, hint } = {}) {
    super(message ?? `The gateway responded with status ${status}`);
    Object.assign(this, { status, code, field, hint });
  }
}

const withKey = (headers) => ({ ...headers, ...(session.key && { 'Zg-Session': session.key }) });

/**
 * Sends a request, with `body` as JSON.
 * @param {{ body?: object, signal?: AbortSignal, headers?: object }} [options]
 */
export async function send(method, path, { body, signal, headers } = {}) {
  const type = body && { 'Content-Type': 'application/json' };
  const options = { method, signal, body: body && JSON.stringify(body), headers: { ...type, ...headers } };
  const response = await fetch(urlOf(path), options).catch((error) => {
    throw error.name === 'AbortError' ? error : new RequestError(0, { message: 'The gateway is not responding' });
  });
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({}));
  throw new RequestError(response.status, error);
}

/** Sends a request within the session. */
export async function request(method, path, { body, signal, headers } = {}) {
  const either = AbortSignal.any([session.ending.signal, signal].filter(Boolean));
  try {
    const response = await send(method, path, { body, signal: either, headers: withKey(headers) });
    if (method !== 'GET') session.onChanged();
    return response;
  } catch (error) {
    if (error.code === 'unauthorized') session.onRefused(error);
    session.ending.signal.throwIfAborted();
    throw error;
  }
}

/** @param {AbortSignal} [signal] */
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
    for (const [name, value] of Object.entries(withKey(headers))) transfer.setRequestHeader(name, value);
    transfer.responseType = 'json';
    transfer.upload.onprogress = ({ loaded }) => onProgress(file.size ? (first + loaded) / file.size : 1);
    transfer.onerror = () => reject(new RequestError(0, { message: 'The upload was interrupted' }));
    transfer.onload = () => {
      if (transfer.status < 300) resolve(transfer.response);
      else reject(new RequestError(transfer.status, transfer.response?.error));
    };
    session.ending.signal.addEventListener('abort', () => transfer.abort());
    transfer.send(file.slice(first));
  });
}

/** The URL from which a stored file, or a piece of one, is downloaded. */
export const downloadUrl = (address, name) =>
  urlOf(`/api/v1/files/${encodeURIComponent(address)}${name ? `?name=${encodeURIComponent(name)}` : ''}`);
