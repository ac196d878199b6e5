// Finds the newest jobs that match, again and again.
//
// The first search may have to read all jobs. It notes those that match or still could, and the next one skips the others.

import { getPage } from './api.js';

/** @typedef {{ number: number }} Job */
/** @typedef {{ matches: (job: Job) => boolean, mayMatch: (job: Job) => boolean }} JobFilter */

const PAGE_ROWS_MAX = 1000;

export class JobSearch {
  /** The previous search has covered the numbers from `lowest` to `highest`. Its `candidates` are in descending order. */
  #known = { highest: 0, lowest: 0, candidates: /** @type {number[]} */ ([]) };
  #filter;
  #countMax;
  #before;
  #isMine;

  /**
   * @param {JobFilter} filter
   * @param {number} countMax
   * @param {{ before?: number, isMine?: boolean }} options
   */
  constructor(filter, countMax, { before = Number.MAX_SAFE_INTEGER, isMine = false }) {
    this.#filter = filter;
    this.#countMax = countMax;
    this.#before = before;
    this.#isMine = isMine;
  }

  /**
   * Returns the `jobs`, newest first, and whether there are older ones. Calls `onPage` with those found so far, and the
   * number of jobs read.
   * @param {AbortSignal} signal
   * @param {(jobs: Job[], count: number) => void} [onPage]
   */
  async read(signal, onPage) {
    const found = [];
    const covered = { highest: 0, lowest: 0, candidates: /** @type {number[]} */ ([]) };
    let count = 0;

    let page = { below: this.#before, limit: this.#countMax + 1 };
    while (page.below > 0) {
      const path = `/api/v1/jobs?last=1&mine=${this.#isMine}&after=${page.below}&limit=${page.limit}`;
      const { rows, next } = await getPage(path, signal);
      for (const job of /** @type {Job[]} */ (rows)) {
        covered.highest ||= job.number;
        if (this.#filter.mayMatch(job)) covered.candidates.push(job.number);
        if (!this.#filter.matches(job)) continue;

        if (found.length === this.#countMax) {
          this.#known = { ...covered, lowest: job.number };
          return { jobs: found, hasMore: true };
        }
        found.push(job);
      }

      count += rows.length;
      onPage?.(found, count);
      page = this.#pageBelow(Number(next ?? 0));
    }

    this.#known = covered;
    return { jobs: found, hasMore: false };
  }

  /** @param {number} below */
  #pageBelow(below) {
    const { highest, lowest, candidates } = this.#known;
    if (below > highest + 1 || below <= lowest) return { below, limit: PAGE_ROWS_MAX };

    const first = candidates.find((number) => number < below);
    if (first === undefined) return { below: lowest, limit: PAGE_ROWS_MAX };
    const near = candidates.filter((number) => number <= first && number > first - PAGE_ROWS_MAX);
    return { below: first + 1, limit: near.length };
  }
}
