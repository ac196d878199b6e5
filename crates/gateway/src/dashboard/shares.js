// The part of the cluster that each account holds now.

import { getJson } from './api.js';
import { stretched, svg, table } from './element.js';
import { watch } from './feed.js';
import { accountName, count, size } from './text.js';

const bar = ({ share }) =>
  svg.svg(
    { ...stretched(100, 1, 'Share of the cluster'), class: 'bar' },
    svg.rect({ class: 'running', width: (100 * share).toFixed(2), height: 1 }),
  );

const COLUMNS = [
  ['Account', ({ account }) => accountName(account)],
  ['Share', ({ share }) => `${Math.round(100 * share)} %`, 'number'],
  ['', bar, 'progress share'],
  ['Weight', ({ weight }) => weight, 'number'],
  ['CPUs', ({ held }) => count(held.cpus), 'number'],
  ['Memory', ({ held }) => held.memory_bytes > 0 && size(held.memory_bytes), 'number'],
  ['GPUs', ({ held }) => held.gpus > 0 && count(held.gpus), 'number'],
  ['Running', (row) => count(row.chunks_running), 'number'],
  ['Waiting', (row) => count(row.chunks_waiting), 'number'],
];

export const shareTable = (shares) => table('Shares', COLUMNS, shares, ({ account }) => `share-${accountName(account)}`);

/** Calls `onShares` with the accounts whose jobs run or wait, now and then every few seconds. */
export async function watchShares(signal, onShares) {
  const load = async () => onShares(await getJson('/api/v1/shares', signal));
  await load();
  watch(load, signal, 3000);
}
