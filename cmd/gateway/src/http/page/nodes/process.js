// Shows the work of the polled process as tiles and charts. This module owns the samples;
// metrics.js computes rates and latencies.

import { Chart } from '../ui/chart.js';
import { byId, el, quoted, setNodes, setText } from '../ui/dom.js';
import { DASH, bytes, count, seconds, share, whole } from '../ui/format.js';
import { isRestart, point, sample } from './metrics.js';

/** Samples of five minutes, and some more for the first latencies. */
const SAMPLES_MAX = 160;
/** Longest time between two samples of a rate, in seconds. */
const APART_MAX = 40;

const samples = [];
const points = [];

const OPERATIONS = [
  ['read', 'reads'],
  ['write', 'writes'],
  ['change', 'conditional'],
  ['sql', 'SQL'],
];
const FROM = [
  ['index', 'index'],
  ['cache', 'cache'],
  ['snapshot', 'snapshot'],
];
const perSecond = (value) => (value === null || value === undefined ? DASH : `${count(value)}/s`);

/** The charts of requests, for one process or for all. */
export const requestCharts = () => ({
  rates: new Chart({
    title: 'Requests',
    note: 'per second',
    format: count,
    series: [...OPERATIONS, ['failed', 'failed']].map(([name, label]) => ({
      name,
      label,
      of: (point) => point.rates[name],
    })),
  }),
  p99: new Chart({
    title: 'Latency',
    note: '99th percentile',
    format: seconds,
    series: OPERATIONS.map(([name, label]) => ({ name, label, of: (point) => point.p99[name] })),
  }),
});

const charts = {
  ...requestCharts(),
  waits: new Chart({
    title: 'Causes of latency',
    note: '99th percentile',
    format: seconds,
    series: [
      { name: 'write', label: 'journal commit', of: (point) => point.commits },
      { name: 'read', label: 'slowest other node', of: (point) => point.slowest?.p99 ?? null },
    ],
  }),
  memory: new Chart({
    title: 'Answered from memory',
    note: 'of the lookups at this node',
    format: share,
    max: 1,
    series: [{ name: 'memory', label: 'index and record cache', of: (point) => point.memory }],
  }),
  votes: new Chart({
    title: 'Lookups',
    note: 'per second, by source of the record',
    format: count,
    series: FROM.map(([name, label]) => ({
      name,
      label,
      of: (point) => point.votes?.[name] ?? null,
    })),
  }),
  uncovered: new Chart({
    title: 'Recent writes',
    note: 'not in a snapshot yet',
    format: bytes,
    base: 1024,
    series: [{ name: 'uncovered', label: 'records', of: (point) => point.uncoveredBytes }],
  }),
  age: new Chart({
    title: 'Upload lag',
    note: 'longest wait for the object store',
    format: seconds,
    series: [{ name: 'age', label: 'oldest partition', of: (point) => point.snapshotAge }],
  }),
};
const NODE_ONLY = ['memory', 'votes', 'uncovered', 'age'];
byId('charts').append(...Object.values(charts).map((chart) => chart.figure));

/** Adds an answer of `/metrics` to the samples of its run. */
export function take(text, run) {
  const now = sample(text, Date.now() / 1000, run);
  const last = samples.at(-1);
  // A rate across a restart, or across a long time without answers, would be wrong.
  if (last && (isRestart(last, now) || APART_MAX < now.at - last.at)) {
    samples.length = 0;
    if (0 < points.length) points.push({ at: now.at, gap: true });
  }
  samples.push(now);
  if (SAMPLES_MAX < samples.length) samples.shift();
  if (1 < samples.length) points.push(point(samples));
  while (SAMPLES_MAX < points.length) points.shift();
}

/** Shows the samples as tiles and charts. */
export function showProcess(cluster) {
  const now = samples.at(-1);
  const last = points.findLast((point) => !point.gap);
  const isNode = cluster.nodes.some((node) => node.id === cluster.process);
  byId('proxy-note').hidden = isNode;
  for (const name of NODE_ONLY) charts[name].figure.hidden = !isNode;
  for (const chart of Object.values(charts)) chart.update(points);
  setNodes(
    byId('here-count'),
    quoted(cluster.process),
    ': requests of its clients' + `${isNode ? ', and its stored data' : ''}`,
  );
  const p50 = (operation) => `median ${seconds(last?.p50[operation] ?? null)}`;
  const tiles = [
    [
      'Requests',
      perSecond(last?.total),
      `${perSecond(last?.rates.failed)} failed`,
      0 < last?.rates.failed ? 'bad' : '',
    ],
    ['Reads, p99', seconds(last?.p99.read), p50('read')],
    ['Writes, p99', seconds(last?.p99.write), p50('write')],
    [
      'Slowest node, p99',
      seconds(last?.slowest?.p99 ?? null),
      last?.slowest ? `${last.slowest.node}, called by this process` : 'no calls to other nodes',
    ],
  ];
  if (last?.p99.sql) tiles.push(['SQL, p99', seconds(last.p99.sql), p50('sql')]);
  if (isNode) {
    const failed = now.journalFailed === 1;
    tiles.push(
      ['From memory', share(last?.memory), `${perSecond(last?.votes?.snapshot)} from snapshots`],
      ['Recent writes', bytes(now.uncoveredBytes), `${count(now.uncoveredRecords)} records`],
      ['Upload lag', seconds(now.snapshotAge), `${whole(now.steps)} snapshots, ${whole(now.stepsFailed)} failed`],
      [
        'Journal',
        failed ? 'failed' : bytes(now.journalBytes),
        failed ? 'acknowledges no writes' : `${perSecond(last?.accepted)} accepted`,
        failed ? 'bad' : '',
      ],
      ['Object store', perSecond(last?.storeRequests), 'requests of this node'],
    );
  }
  fillTiles(byId('tiles'), tiles);
}

function fillTiles(place, tiles) {
  tiles.forEach(([name, value, more, level], at) => {
    const tile =
      place.children[at] ?? place.appendChild(el('div', {}, el('dt'), el('dd'), el('dd', { class: 'quiet' })));
    tile.className = `card ${level ?? ''}`;
    [name, value, more].forEach((text, n) => setText(tile.children[n], text));
  });
  while (tiles.length < place.children.length) place.lastChild.remove();
}

/** Seconds since the start, or `null` before the first answer. */
export const uptime = () => samples.at(-1)?.uptime ?? null;
