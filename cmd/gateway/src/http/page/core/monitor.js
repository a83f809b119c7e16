// Polls the state of the cluster. No poll asks for data, so none wakes a sleeping cluster.

import { json } from './api.js';

const EVERY_MS = 2_000;
/** Interval for large clusters, whose answers are long. */
const EVERY_LARGE_MS = 10_000;
const TIMEOUT_MS = 15_000;

/** The last answer of `/cluster`. While polls fail, the last error and the time of the first. */
export const monitor = { cluster: null, error: null, since: null };
const polls = new EventTarget();

/** Resolves after a pause, and not while the tab is hidden. @param {number} millis */
export async function rest(millis) {
  await new Promise((done) => setTimeout(done, millis));
  while (document.hidden) {
    await new Promise((done) => document.addEventListener('visibilitychange', done, { once: true }));
  }
}

/**
 * Runs `ask` again and again until `signal` ends it. `ask` gets the options for its requests.
 * @param {(options: RequestInit) => Promise<void>} ask
 * @param {(error: Error) => void} failed
 */
export async function poll(ask, failed, signal = new AbortController().signal) {
  while (!signal.aborted) {
    const limited = AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]);
    await ask({ signal: limited }).catch((error) => signal.aborted || failed(error));
    const isLarge = 1_024 <= monitor.cluster?.partitions || 32 < monitor.cluster?.nodes.length;
    await rest(isLarge ? EVERY_LARGE_MS : EVERY_MS);
  }
}

export function startMonitor() {
  const tell = (news) => {
    Object.assign(monitor, news);
    polls.dispatchEvent(new Event('poll'));
  };
  poll(
    async (options) => tell({ cluster: await json('/cluster', options), error: null, since: null }),
    (error) => tell({ error, since: monitor.since ?? Date.now() }),
  );
}

/** Calls `show` after each poll, and at once if there was one. @param {() => void} show @param {AbortSignal} [signal] */
export function whenPolled(show, signal) {
  polls.addEventListener('poll', show, { signal });
  if (monitor.cluster) show();
}
