// Turns two answers of `/traffic` into a point of the cluster's charts. All functions are pure.

import { OPERATIONS, quantile } from '../nodes/metrics.js';

export const sum = (/** @type {number[]} */ numbers) => numbers.reduce((all, one) => all + one, 0);

/** Rates and latencies between two answers. Only processes that ran through both count; `null` if none did. */
export function clusterPoint(before, after) {
  const earlier = new Map(before.processes.map((process) => [process.id, process]));
  const pairs = after.processes
    .map((now) => ({ now, then: earlier.get(now.id) }))
    .filter(({ now, then }) => then?.uptime_seconds < now.uptime_seconds);
  if (!pairs.length) return null;
  const growth = ({ now, then }, of) => Math.max(0, of(now.requests) - of(then.requests));
  const rate = (of) => sum(pairs.map((it) => growth(it, of) / (it.now.uptime_seconds - it.then.uptime_seconds)));
  const histogram = (name) =>
    [...after.bounds_micros, Infinity].map((micros, at) => ({
      bound: micros / 1e6,
      count: sum(pairs.map((it) => growth(it, (all) => sum(all[name].counts.slice(0, at + 1))))),
    }));
  const each = (of) => Object.fromEntries(OPERATIONS.map((name) => [name, of(name)]));
  return {
    rates: {
      ...each((name) => rate((all) => sum(all[name].counts))),
      failed: rate((all) => sum(OPERATIONS.map((name) => all[name].failed))),
    },
    p99: each((name) => quantile(0.99, [], histogram(name))),
  };
}
