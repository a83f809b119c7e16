// Shows the cluster as the polled process sees it: nodes, buckets, the ring and a migration. This
// module owns the choice of the deployment that the ring shows during a migration.

import { byId, el, facts, fill, quoted, setNodes, setText, swatch } from '../ui/dom.js';
import { DASH, bytes, seconds, share, whole } from '../ui/format.js';
import { Ring } from './ring.js';

const PHASES = [
  ['join', 'the new nodes start'],
  ['write-both', 'writes go to old and new nodes, reads to the old ones'],
  ['read-new', 'writes go to old and new nodes, reads to the new ones'],
  ['leave', 'the old nodes write their last records to the object store'],
];

const ring = new Ring(byId('ring'), byId('partition'));
/** The data shown last, for another choice of the deployment. */
let shown = null;
byId('layout').addEventListener('change', () => showRing());

/** Shows an answer of `/cluster`. */
export function showCluster(cluster) {
  const own = cluster.nodes.find((node) => node.id === cluster.process);
  const looks = new Map(cluster.nodes.map((node) => [node.id, look(node, cluster.process)]));
  const held = own && new Map(own.held?.map((held) => [held.partition, held]));
  shown = { cluster, looks, held };
  const serving = [...looks.values()].filter((it) => it.serves).length;
  const replaced = cluster.replaced?.length ? `; replaced: ${cluster.replaced.join(', ')}` : '';
  const count = `${serving} of ${cluster.nodes.length} serving${replaced}`;
  setText(byId('nodes-count'), count);
  showNodes(cluster, looks);
  showBuckets(cluster);
  showMove(cluster, looks);
  showRing();
}

/** A node's state as a word and a level. Its reported state counts only while it answers. */
function look(node, own) {
  if (node.id === own || node.live) {
    if (node.disk_fault) {
      return { word: 'no-writes', level: 'bad', more: node.disk_fault, serves: false };
    }
    const serves = node.state === 'serving';
    if (node.store_fault) {
      return { word: node.state, level: 'warn', more: 'without the object store', serves };
    }
    return { word: node.state, level: serves ? 'good' : 'warn', serves };
  }
  const isKnown = node.state !== 'unknown';
  return {
    word: isKnown ? 'silent' : 'unknown',
    level: 'bad',
    more: isKnown ? `was ${node.state}` : 'never answered',
    serves: false,
  };
}

const SIGNS = { good: '●', warn: '▲', bad: '✕' };

function stateText({ word, level, more }) {
  return el(
    'span',
    { class: 'state' },
    el('span', { class: `sign ${level}`, 'aria-hidden': 'true' }, SIGNS[level]),
    ` ${word}`,
    ...(more ? [el('small', {}, more)] : []),
  );
}

const number = (text, title) => el('td', { class: 'number', title }, text);

/** The node's id, with a link to its page if it has one. */
function nodeName(node) {
  const plain = /^(?:[\w.-]+|\[[0-9A-Fa-f:.]+\]):\d+$/.test(node.http ?? '');
  return plain ? el('a', { href: `//${node.http}/#/nodes` }, node.id) : node.id;
}

function showNodes(cluster, looks) {
  const places = new Map(cluster.buckets.map((bucket, at) => [bucket.name, at]));
  const rows = cluster.nodes.map((node) => {
    const isOwn = node.id === cluster.process;
    const place = node.deployment === cluster.active_deployment ? (places.get(node.bucket) ?? -1) : -1;
    const elsewhere = node.deployment && node.deployment !== cluster.active_deployment;
    const heard = isOwn
      ? 'here'
      : typeof node.heard_millis === 'number'
        ? seconds(Math.max(1, Math.round(node.heard_millis / 100)) / 10)
        : DASH;
    const offset = isOwn
      ? DASH
      : typeof node.clock_offset_micros === 'number'
        ? seconds(node.clock_offset_micros / 1e6)
        : DASH;
    const epoch = isOwn ? cluster.epoch : node.epoch;
    return el(
      'tr',
      { 'data-state': looks.get(node.id).word },
      el('th', { scope: 'row' }, nodeName(node), el('small', {}, node.http ?? node.rpc)),
      el('td', {}, stateText(looks.get(node.id))),
      el(
        'td',
        {},
        swatch(place),
        node.bucket ?? DASH,
        ...[elsewhere && `of ${node.deployment}`, node.zone && `zone ${node.zone}`]
          .filter(Boolean)
          .map((text) => el('small', {}, text)),
      ),
      number(heard),
      number(whole(node.partitions)),
      number(whole(node.uncovered_partitions)),
      number(whole(node.behind_partitions)),
      number(offset),
      number(whole(epoch)),
      number(bytes(node.journal_bytes)),
    );
  });
  fill(byId('nodes').querySelector('tbody'), rows);
}

function showBuckets(cluster) {
  const holds = cluster.buckets.map(() => 0);
  const leads = cluster.buckets.map(() => 0);
  cluster.ring.forEach((row) =>
    row.forEach((bucket, place) => {
      holds[bucket] += 1;
      if (place === 0) leads[bucket] += 1;
    }),
  );
  const each = cluster.ring[0]?.length ?? 0;
  setText(byId('buckets-count'), `${cluster.partitions} partitions, each on ${each} of ${cluster.buckets.length}`);
  fill(
    byId('buckets').querySelector('tbody'),
    cluster.buckets.map((bucket, at) =>
      el(
        'tr',
        {},
        el('th', { scope: 'row' }, swatch(at), bucket.name),
        number(String(bucket.weight)),
        number(share(bucket.share)),
        number(String(holds[at])),
        number(String(leads[at])),
        el('td', {}, bucket.nodes.join(' ')),
      ),
    ),
  );
}

function showRing() {
  if (!shown) return;
  const { cluster, looks, held } = shown;
  const move = cluster.migration;
  const choice = byId('layout-choice').querySelector('select');
  const names = [cluster.active_deployment];
  if (move) names.push(move.from === cluster.active_deployment ? move.to : move.from);
  const options = names.map((name) => el('option', {}, name));
  if (options.length !== choice.length || options.some((it, at) => it.text !== choice.options[at].text)) {
    choice.replaceChildren(...options);
  }
  byId('layout-choice').hidden = !move;
  const other = 0 < choice.selectedIndex;
  const { buckets, ring: rows } = other ? move : cluster;
  const layout = { buckets, ring: rows, consistency: cluster.consistency };
  setText(byId('ring-count'), 'of the hash space');
  ring.update(`${cluster.sha256} ${other}`, layout, looks, held);
}

function showMove({ migration, nodes, epoch, process, partitions }, looks) {
  byId('move').hidden = !migration;
  if (!migration) return;
  const at = PHASES.findIndex(([name]) => name === migration.phase);
  setNodes(
    byId('move-way'),
    migration.automatic ? 'Automatic move from ' : 'From ',
    quoted(migration.from),
    ' to ',
    quoted(migration.to),
    `; phase ${at + 1} of ${PHASES.length}: ${migration.phase}.`,
  );
  fill(
    byId('move-phases'),
    PHASES.map(([name, words], n) =>
      el(
        'li',
        {
          class: n < at ? 'done' : n === at ? 'now' : '',
          'aria-current': n === at ? 'step' : undefined,
        },
        el('b', {}, name),
        ` ${words}`,
        ...(n < at ? [el('small', {}, ' done')] : []),
      ),
    ),
  );
  const have = nodes.filter((node) => (node.id === process ? epoch : node.epoch) >= epoch).length;
  const other = migration.buckets.flatMap((bucket) => bucket.nodes);
  const up = other.filter((id) => looks.get(id)?.serves).length;
  const told = nodes.filter(
    (node) => node.deployment === migration.from && typeof node.uncovered_partitions === 'number',
  );
  const uncovered = told.reduce((sum, node) => sum + node.uncovered_partitions, 0);
  const barrier = migration.past_barrier;
  facts(byId('move-facts'), [
    ['moving partitions', `${migration.moving} of ${partitions}`],
    ['have this epoch', `${have} of ${nodes.length} nodes`],
    migration.phase === 'leave'
      ? ['unstored partitions on old nodes', told.length ? String(uncovered) : DASH]
      : ['new nodes serving', `${up} of ${other.length}`],
    ['partitions ready on new nodes', typeof barrier === 'number' ? `${barrier} of ${migration.moving}` : DASH],
  ]);
}
