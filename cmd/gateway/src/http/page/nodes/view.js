// The view of nodes. Its frame is in index.html and keeps its content while other views are open.

import { json, request } from '../core/api.js';
import { monitor, poll, whenPolled } from '../core/monitor.js';
import { byId, facts, setText } from '../ui/dom.js';
import { seconds } from '../ui/format.js';
import { empty, heading, stack } from '../ui/widgets.js';
import { showCluster } from './cluster.js';
import { newEvents, showEvents } from './events.js';
import { showProcess, take, uptime } from './process.js';

const asleep = empty('nodes', 'No nodes', 'The cluster sleeps until one joins.');
asleep.hidden = true;

/** @param {unknown} _ @param {AbortSignal} leaving */
export function nodesView(_, leaving) {
  leaving.addEventListener('abort', () => (byId('nodes-view').hidden = true));
  whenPolled(show, leaving);
  poll(askProcess, (error) => setText(byId('here-count'), error.message), leaving);
  return stack(heading('Nodes'), asleep);
}

function show() {
  const { cluster } = monitor;
  if (!cluster) return;
  byId('nodes-view').hidden = false;
  [asleep.hidden, byId('cluster').hidden] = [!cluster.asleep, cluster.asleep];
  showCluster(cluster);
  const role = cluster.nodes.some((node) => node.id === cluster.process) ? 'node' : 'proxy';
  facts(byId('facts'), [
    ['Seen from', `${role} ${cluster.process}`],
    ['Up for', seconds(uptime())],
    ['Version', cluster.version],
    ['Layout', cluster.active_deployment],
    ['Consistency', cluster.consistency],
    ['Epoch', String(cluster.epoch), `sha256 ${cluster.sha256}`],
  ]);
  if (uptime() !== null) showProcess(cluster);
}

async function askProcess(options) {
  const metrics = request('/metrics', options).then((answer) => answer.text());
  const [text, events] = await Promise.all([metrics, newEvents((path) => json(path, options))]);
  options.signal.throwIfAborted();
  take(text, events.run);
  showEvents(events);
  show();
}
