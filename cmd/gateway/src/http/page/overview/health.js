// Puts the health that `/cluster` reports into one sentence, and its cure into another.

import { plural } from '../ui/format.js';

const NAMES_MAX = 4;

/** @typedef {{level: string, word: string, sentence: string, cure: string, details?: string}} Verdict */

/** @returns {Verdict} */
export function verdict(cluster) {
  const { state, text, spare_nodes: spare, refusing_partitions: refusing } = cluster.health;
  if (cluster.asleep) {
    const cure = 'It wakes when a node joins. A request for data asks for one, or run: tako node --join';
    return {
      level: 'quiet',
      word: 'Asleep',
      sentence: 'The cluster is asleep, and its data are in the object store.',
      cure,
    };
  }
  if (state === 'whole') {
    const cure = spare
      ? `It keeps serving if ${plural(spare, 'node fails', 'nodes fail')}.`
      : 'It has no node to spare: if one fails, some requests may be refused.';
    return { level: 'good', word: 'Healthy', sentence: 'The cluster is healthy.', cure };
  }
  const [cause, cure] = trouble(cluster);
  if (state === 'degraded') {
    return {
      level: 'warn',
      word: 'Degraded',
      sentence: `The cluster serves all data, but ${cause}.`,
      cure,
      details: text,
    };
  }
  const part =
    refusing === cluster.partitions ? 'all' : `about ${Math.ceil((100 * refusing) / cluster.partitions)} % of its`;
  return {
    level: 'bad',
    word: 'Outage',
    sentence: `The cluster refuses requests for ${part} data, because ${cause}.`,
    cure,
    details: text,
  };
}

function names(nodes) {
  return NAMES_MAX < nodes.length
    ? `${nodes.length} nodes`
    : new Intl.ListFormat('en').format(nodes.map((it) => it.id));
}

/** The first trouble, and its cure. */
function trouble({ health, nodes }) {
  const doNot = (some) => `${names(some)} ${some.length === 1 ? 'does' : 'do'} not`;
  const away = nodes.filter((node) => node.live && node.store_fault);
  const full = nodes.filter((node) => node.live && node.disk_fault);
  const waiting = nodes.filter((node) => ['starting', 'recovering'].includes(node.state));
  if (health.silent.length)
    return [`${doNot(health.silent)} answer`, `Start ${names(health.silent)} again, or check the network.`];
  if (away.length)
    return [
      `${names(away)} cannot use the object store`,
      'Restore access to the store, and restart no node meanwhile.',
    ];
  if (full.length) return [`${names(full)} cannot write to disk`, 'Free some room on the disk, or replace it.'];
  if (waiting.length) return [`${doNot(waiting)} serve yet`, 'Wait a moment. If it lasts, tako ctl log has the cause.'];
  if (Object.keys(health.unreached).length)
    return ['some nodes cannot reach each other', 'Check the network and the firewalls between them.'];
  // The server words the remaining troubles itself, each with its cure. The count of spare nodes comes last.
  const [cause, ...rest] = health.text.replace(/^\w+: /, '').split('; ');
  const cure = rest.slice(0, -1).join('; ') || 'run tako ctl status for more';
  return [`it reports “${cause}”`, `${cure[0].toUpperCase()}${cure.slice(1)}.`];
}
