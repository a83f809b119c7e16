// Tests the rates and quantiles that the console computes from `/metrics` and `/traffic`. They need no browser.

import assert from 'node:assert/strict';
import { test } from 'node:test';

// `run` copies the console's files beside the tests.
import { isRestart, parse, point, quantile, sample } from './page/nodes/metrics.js';
import { clusterPoint } from './page/overview/traffic.js';

/** An answer of `/metrics`. `fast` reads took up to 1 ms, `slow` up to 10 ms, `beyond` longer. */
const text = ({ uptime = 1, fast = 0, slow = 0, beyond = 0, failed = 0, votes = '' }) => `\
# HELP tako_uptime_seconds Since the process began to serve.
# TYPE tako_uptime_seconds gauge
tako_uptime_seconds ${uptime}
tako_request_seconds_bucket{operation="read",le="0.001"} ${fast}
tako_request_seconds_bucket{operation="read",le="0.01"} ${fast + slow}
tako_request_seconds_bucket{operation="read",le="+Inf"} ${fast + slow + beyond}
tako_request_seconds_count{operation="read"} ${fast + slow + beyond}
tako_requests_failed_total{operation="read"} ${failed}
${votes}`;

test('labels may hold quotes, commas and braces', () => {
  const family = parse('a{node="x\\",y=\\"}",le="1"} 2.5 1700\n# a 3\nb +Inf\nnot a line\n');
  assert.deepEqual(family.get('a'), [{ labels: { node: 'x\\",y=\\"}', le: '1' }, value: 2.5 }]);
  assert.equal(family.get('b')[0].value, Infinity);
  assert.equal(family.has('not'), false);
});

test('rates are of the last two samples, nothing is made of what is not told', () => {
  const before = sample(text({ fast: 10 }), 100);
  const after = sample(text({ uptime: 3, fast: 30, failed: 4 }), 102);
  const now = point([before, after]);
  assert.deepEqual(now.rates, { read: 10, write: null, change: null, sql: null, failed: 2 });
  assert.equal(now.total, 10);
  assert.deepEqual([now.votes, now.memory, now.uncoveredBytes], [null, null, null]);
});

test('quantiles are of what came between, and null where nothing came', () => {
  const before = sample(text({ fast: 1_000 }), 0).buckets.read;
  const after = sample(text({ fast: 1_090, slow: 10 }), 2).buckets.read;
  assert.ok(Math.abs(quantile(0.5, before, after) - 0.00055555) < 1e-6);
  assert.ok(Math.abs(quantile(0.99, before, after) - 0.0091) < 1e-6);
  assert.equal(quantile(0.5, after, after), null);
  const beyond = sample(text({ fast: 1_000, beyond: 5 }), 2).buckets.read;
  assert.equal(quantile(0.5, before, beyond), 0.01, 'the highest finite bound');
});

test('what requests wait for is of the disk and of the node that answers slowest', () => {
  const waits = (disk, n2, n3) =>
    [
      ['tako_journal_commit_seconds_bucket{le="0.01"}', disk],
      ['tako_call_seconds_bucket{node="n2",le="0.1"}', n2],
      ['tako_call_seconds_bucket{node="n3",le="1"}', n3],
    ].reduce((all, line) => `${all}${line.join(' ')}\n`, '');
  const before = sample(text({ votes: waits(1, 1, 0) }), 0);
  const after = sample(text({ uptime: 3, votes: waits(5, 9, 2) }), 2);
  const now = point([before, after]);
  assert.ok(Math.abs(now.commits - 0.0099) < 1e-6);
  assert.equal(now.slowest.node, 'n3');
  const still = point([after, sample(text({ uptime: 5, votes: waits(5, 9, 2) }), 4)]);
  assert.deepEqual([still.commits, still.slowest], [null, null]);
});

test('a share of votes is of the votes between, and null without any', () => {
  const votes = (index, cache, snapshot) => `tako_votes_total{from="index"} ${index}
tako_votes_total{from="cache"} ${cache}
tako_votes_total{from="snapshot"} ${snapshot}
`;
  const samples = [votes(5, 5, 5), votes(8, 9, 6), votes(8, 9, 6)].map((votes, n) =>
    sample(text({ votes, uptime: n }), n),
  );
  assert.equal(point(samples.slice(0, 2)).memory, 0.875);
  assert.equal(point(samples).memory, null);
});

test('a later life of the process is known by its name or its uptime', () => {
  const of = (uptime, run) => sample(text({ uptime }), 0, run);
  assert.equal(isRestart(of(9, 'a'), of(2, 'a')), true);
  assert.equal(isRestart(of(2, 'a'), of(9, 'a')), false);
  assert.equal(isRestart(of(2, 'a'), of(9, 'b')), true);
});

test("the cluster's figures leave out processes that are new, missing or restarted", () => {
  const none = { counts: [0, 0, 0], failed: 0 };
  const one = (id, uptime, ...counts) => ({
    id,
    uptime_seconds: uptime,
    requests: { read: { counts, failed: 0 }, write: none, change: none, sql: none },
  });
  const answer = (...processes) => ({ bounds_micros: [1000, 2000], processes });
  const before = answer(one('a', 1, 10, 0, 0), one('b', 5, 0, 0, 0), one('c', 9, 1, 0, 0), one('d', 1, 0, 0, 0));
  const after = answer(
    one('a', 3, 108, 0, 0),
    one('b', 7, 0, 2, 0),
    one('c', 1, 50, 0, 0),
    { id: 'd', error: 'away' },
    one('e', 9, 999, 0, 0),
  );
  const { rates, p99 } = clusterPoint(before, after);
  assert.deepEqual([rates.read, p99.read, p99.write], [50, 0.0015, null]);
});
