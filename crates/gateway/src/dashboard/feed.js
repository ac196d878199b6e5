// Keeps the page current, and says so when it cannot.
//
// Each view repeats the reads of what it shows. Nothing waits on an open connection, because a browser opens at most six to
// a host, for all its windows together. Only logs are streamed, and only a few at a time.
//
// `feed` has these events:
// - `status`, once a second: the cluster's state and its nodes
// - `gone`: a job or a task on the page was removed, or is no longer shared
// - `wake`: the page has become visible, or the user has changed something

import { getJson, session } from './api.js';
import { sentence } from './text.js';

/** @typedef {{ status: object, nodes: { id: string, full_name: string }[] }} ClusterStatus */

export const feed = new EventTarget();

/** A read that takes longer than this is reported. */
const READ_MAX_MS = 8000;
/** The pause between slow reads is three times as long as a read, but at most this. */
const PAUSE_MAX_MS = 10_000;
const HIDDEN_PAUSE_MS = 30_000;
/** A hidden tab closes its stream after this delay, so that switching tabs briefly keeps it. */
const HIDDEN_MAX_MS = 1000;
/** Maximum number of streams of all windows. */
const STREAMS_MAX = 3;
const GONE_CODES = ['unknown_job', 'task_unknown'];

const troubleLine = /** @type {HTMLElement} */ (document.querySelector('#trouble'));

/**
 * Why each failing read has failed.
 * @type {Map<Function, string>}
 */
const troubles = new Map();
/** @type {ClusterStatus | null} */
let latest = null;
let hiddenTimer = 0;

/**
 * @param {string} kind
 * @param {unknown} [detail]
 */
const emit = (kind, detail) => feed.dispatchEvent(new CustomEvent(kind, { detail }));

/**
 * @param {Function} read
 * @param {string | null} cause
 */
function setTrouble(read, cause) {
  if (cause) troubles.set(read, cause);
  else troubles.delete(read);

  const [first] = troubles.values();
  const text = first ? `This page may be out of date. ${sentence(first)} Retrying…` : '';
  // A screen reader announces each change.
  if (troubleLine.textContent !== text) troubleLine.textContent = text;
  troubleLine.hidden = !text;
}

/**
 * Waits until the time has passed, or until the next `wake`.
 * @param {number} milliseconds
 * @returns {Promise<unknown>}
 */
export function pause(milliseconds) {
  const signal = AbortSignal.timeout(document.hidden ? HIDDEN_PAUSE_MS : milliseconds);
  return new Promise((resolve) => {
    signal.addEventListener('abort', resolve);
    feed.addEventListener('wake', resolve, { signal });
  });
}

/**
 * Runs `read`, and reports it if it fails or hangs. Returns true if it has succeeded.
 * @param {() => unknown} read
 * @param {AbortSignal} signal
 */
async function tryRead(read, signal) {
  const timer = setTimeout(setTrouble, READ_MAX_MS, read, 'the gateway has not answered yet');
  try {
    await read();
    setTrouble(read, null);
    return true;
  } catch (error) {
    const { code, message } = /** @type {{ code: string, message: string }} */ (error);
    setTrouble(read, signal.aborted ? null : message);
    if (GONE_CODES.includes(code)) emit('gone');
    return false;
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Returns a function that requests a run of `read`. Runs never overlap, and one that has failed is repeated.
 * @param {() => unknown} read
 * @param {AbortSignal} signal
 */
export function throttled(read, signal, pauseMs = 1000) {
  let isRequested = false;
  let isRunning = false;
  let previousMs = 0;
  signal.addEventListener('abort', () => setTrouble(read, null));

  return async () => {
    isRequested = true;
    if (isRunning) return;

    isRunning = true;
    while (isRequested && !signal.aborted) {
      isRequested = false;
      const start = performance.now();
      const hasSucceeded = await tryRead(read, signal);
      isRequested ||= !hasSucceeded;

      // A single slow read may only have waited for the gateway.
      const readMs = hasSucceeded ? performance.now() - start : 0;
      const restMs = Math.min(3 * readMs, 3 * previousMs, PAUSE_MAX_MS);
      previousMs = readMs;
      await pause(Math.ceil(Math.max(pauseMs, restMs)));
    }
    isRunning = false;
  };
}

/**
 * Repeats `read` until `signal` aborts. It begins with a pause.
 * @param {() => unknown} read
 * @param {AbortSignal} signal
 */
export function watch(read, signal, pauseMs = 1000) {
  const readAndRepeat = () => {
    request();
    return read();
  };
  const request = throttled(readAndRepeat, signal, pauseMs);
  pause(pauseMs).then(request);
}

/** @returns {Promise<ClusterStatus>} */
export async function readStatus() {
  const [status, nodes] = await Promise.all([getJson('/api/v1/status'), getJson('/api/v1/nodes')]);
  latest = { status, nodes };
  emit('status', latest);
  return latest;
}

export const currentStatus = async () => latest ?? readStatus();

/**
 * Returns a function from a node's UUID to its name, or to the beginning of the UUID if the node was removed.
 * @param {AbortSignal} signal
 * @returns {Promise<(id: string | null) => string>}
 */
export async function nodeNames(signal) {
  const names = new Map();
  const addNames = async () => {
    for (const node of (await currentStatus()).nodes) names.set(node.id, node.full_name);
  };
  await addNames();
  feed.addEventListener('status', addNames, { signal });
  return (id) => names.get(id) ?? id?.slice(0, 8) ?? '';
}

/**
 * Runs `stream`, which holds a connection, until it ends or the page is hidden. Returns true if it has ended. It does not
 * start while the page is hidden, or while other windows have `STREAMS_MAX` streams.
 * @param {(signal: AbortSignal) => Promise<void>} stream
 * @param {AbortSignal} signal
 */
export async function tryStream(stream, signal) {
  const hiding = new AbortController();
  feed.addEventListener('hidden', () => hiding.abort(), { signal: hiding.signal });
  /** @param {Lock | null} lock */
  const streamWith = async (lock) => {
    if (lock) await stream(AbortSignal.any([signal, hiding.signal]));
    return Boolean(lock);
  };

  try {
    for (let slot = 0; slot < STREAMS_MAX && !document.hidden; slot++) {
      if (await navigator.locks.request(`stream ${slot}`, { ifAvailable: true }, streamWith)) return true;
    }
  } catch (error) {
    if (!hiding.signal.aborted) throw error;
  } finally {
    hiding.abort();
  }
  return false;
}

session.onChanged = () => emit('wake');
document.addEventListener('visibilitychange', () => {
  clearTimeout(hiddenTimer);
  if (document.hidden) hiddenTimer = setTimeout(emit, HIDDEN_MAX_MS, 'hidden');
  else emit('wake');
});
