// Receives events from the gateway over one connection for the whole dashboard.
//
// Views listen to `feed`:
// - `status`, once a second: the cluster's state and its nodes
// - `job`: a job that has changed
// - `jobs`: the newest jobs, when too many have changed to send each
// - `ledger`: an event of the ledger
// - `refresh`: events may have been missed, so views have to read their data again
//
// The gateway sends each change only once. All events except `status` therefore wait for earlier reads: see `beforeEvents`.
//
// A browser opens at most six connections to a host, for all tabs together, so a hidden tab closes its connection.

import { getJson, getPage, signIn, urlOf } from './api.js';

export const feed = new EventTarget();

/** Reconnect after this long without a message. The gateway sends a status every second. */
const SILENCE_MAX_MS = 8000;
/** A hidden tab disconnects after this delay, so that switching tabs briefly keeps the connection. */
const HIDDEN_MAX_MS = 1000;
/** Events wait at most this long for a read, which could hang on a dead connection. */
const DELAY_MAX_MS = 10_000;
const KINDS = ['status', 'job', 'jobs', 'ledger'];

let source = null;
let latest = null;
// True at first: events may occur between the first reads and the first message.
let hasMissedEvents = true;
let silenceTimer = 0;
let hiddenTimer = 0;

/** Settles when the reads and events that are under way are done. */
let queue = Promise.resolve();

const emit = (kind, detail) => feed.dispatchEvent(new CustomEvent(kind, { detail }));

/**
 * Delays later events until the promise `reading` settles, and returns that promise. Otherwise a view could miss an
 * event that arrives before it starts listening, or overwrite an event's data with an older response.
 */
export function beforeEvents(reading) {
  const timeout = new Promise((resolve) => setTimeout(resolve, DELAY_MAX_MS));
  queue = Promise.allSettled([queue, Promise.race([reading, timeout])]).then(() => {});
  return reading;
}

/** Emits an event after the earlier reads and events. `detail` may be a promise. */
const enqueue = (kind, detail) => beforeEvents(Promise.all([detail, queue]).then(([value]) => emit(kind, value)));

/** The latest `{ status, nodes }`. */
export async function currentStatus(signal) {
  if (latest) return latest;
  const [status, nodes] = await Promise.all([getJson('/api/v1/status', signal), getJson('/api/v1/nodes', signal)]);
  return { status, nodes };
}

/** Returns a function from a node's UUID to its name, or to the beginning of the UUID if the node was removed. */
export async function nodeNames(signal) {
  const { nodes } = await currentStatus(signal);
  const names = new Map(nodes.map((node) => [node.id, node.full_name]));
  return (id) => names.get(id) ?? id?.slice(0, 8) ?? '';
}

function showTrouble(text) {
  const line = document.querySelector('#trouble');
  line.textContent = text;
  line.hidden = !text;
  if (text) hasMissedEvents = true;
}

/** Reconnects after a timeout: a connection can be dead without an error. */
function restartSilenceTimer() {
  clearTimeout(silenceTimer);
  silenceTimer = setTimeout(() => {
    showTrouble('No updates from the gateway. This page may be out of date. Reconnecting…');
    connect();
  }, SILENCE_MAX_MS);
}

function onMessage(kind, value) {
  restartSilenceTimer();
  if (kind === 'jobs') return readJobs();
  if (kind !== 'status') return enqueue(kind, value);
  latest = value;
  showTrouble('');
  if (hasMissedEvents) {
    enqueue('refresh');
    readJobs();
  }
  hasMissedEvents = false;
  emit(kind, value);
}

const readJobs = throttled(() => {
  const rows = getPage('/api/v1/jobs?last=1&limit=100').then((page) => page.rows);
  enqueue('jobs', rows).catch(() => {});
  return rows;
});

function disconnect() {
  clearTimeout(silenceTimer);
  source?.close();
  source = null;
}

/** Opens a new connection, unless the page is hidden. */
export function connect() {
  disconnect();
  if (document.hidden) return;
  restartSilenceTimer();
  source = new EventSource(urlOf('/api/v1/events'));
  for (const kind of KINDS) source.addEventListener(kind, ({ data }) => onMessage(kind, JSON.parse(data)));
  source.addEventListener('trouble', ({ data }) =>
    showTrouble(`The masters are not responding: ${JSON.parse(data).message}. Retrying…`),
  );
  source.onerror = async ({ target }) => {
    restartSilenceTimer();
    // The browser reconnects by itself unless the request was refused.
    const isRefused = target.readyState === EventSource.CLOSED;
    if (isRefused) {
      clearTimeout(silenceTimer);
      await signIn().catch(() => {});
    }
    showTrouble('The gateway is not responding. Reconnecting…');
    if (isRefused) setTimeout(connect, 2000);
  };
}

document.addEventListener('visibilitychange', () => {
  clearTimeout(hiddenTimer);
  if (document.hidden) {
    hiddenTimer = setTimeout(() => {
      disconnect();
      emit('hidden');
    }, HIDDEN_MAX_MS);
    return;
  }
  if (!source) {
    hasMissedEvents = true;
    connect();
  }
  emit('visible');
});

/**
 * Runs `action`, which holds a connection, only while the page is visible: it is aborted on hiding and restarted later.
 */
export async function whileVisible(signal, action) {
  while (!signal.aborted) {
    if (document.hidden) await new Promise((shown) => feed.addEventListener('visible', shown, { once: true, signal }));
    const hidden = new AbortController();
    feed.addEventListener('hidden', () => hidden.abort(), { once: true, signal: hidden.signal });
    try {
      return await action(AbortSignal.any([signal, hidden.signal]));
    } catch (error) {
      if (!hidden.signal.aborted) throw error;
    }
  }
}

/**
 * Returns a function that requests a run of `action`. Runs never overlap, and the pause between two is at least `pauseMs`
 * and three times as long as the last run.
 */
export function throttled(action, pauseMs = 1000) {
  let isRequested = false;
  let isRunning = false;
  return async () => {
    isRequested = true;
    if (isRunning) return;
    isRunning = true;
    while (isRequested) {
      isRequested = false;
      const start = performance.now();
      // `refresh` follows when the gateway is back, so a failed read is repeated then.
      await Promise.resolve(action()).catch(() => {});
      const duration = performance.now() - start;
      await new Promise((resolve) => setTimeout(resolve, Math.max(pauseMs, 3 * duration)));
    }
    isRunning = false;
  };
}
