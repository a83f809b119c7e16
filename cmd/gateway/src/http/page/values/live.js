// Follows the changes of a prefix. A watcher keeps a cluster awake, so it runs only on request and in a visible tab.

import { address, here, note, query } from '../core/address.js';
import { json } from '../core/api.js';
import { keyOf, shown } from '../core/bytes.js';
import { rest } from '../core/monitor.js';
import { el } from '../ui/dom.js';
import { bytes, clock } from '../ui/format.js';
import { button, link, quiet } from '../ui/widgets.js';

const SHOWN_MAX = 5;
const PAUSE_MS = 500;
const RETRY_MS = 3_000;

/**
 * The switch, and the panel with the newest changes.
 * @param {string} prefix @param {() => Promise<void>} changed @param {AbortSignal} leaving
 */
export function live(prefix, changed, leaving) {
  const [state, list] = [quiet(), el('ol', { class: 'plain' })];
  const panel = el('section', { class: 'card live' }, el('h2', {}, 'Live changes ', state), list);
  let running = null;
  const turn = (isOn) => {
    running?.abort();
    running = isOn ? new AbortController() : null;
    [panel.hidden, toggle.ariaPressed, state.textContent] = [!isOn, String(isOn), 'connecting…'];
    note({ live: isOn });
    if (isOn) follow({ prefix, changed, state, list }, AbortSignal.any([leaving, running.signal]));
  };
  const toggle = button('Live', () => turn(!running), { icon: 'overview' });
  turn(Boolean(here().options.live));
  return { toggle, panel };
}

async function follow({ prefix, changed, state, list }, signal) {
  let [cursor, newest] = [null, []];
  while (!signal.aborted) {
    try {
      const page = await json(`/changes/${query({ prefix, cursor, wait: cursor && '20s' })}`, { signal });
      if (page.changes.length) {
        const all = [...newest, ...page.changes].sort((one, other) => one.timestamp - other.timestamp);
        newest = [...new Map(all.map((it) => [it.version + keyOf(it), it])).values()].slice(-SHOWN_MAX);
        list.replaceChildren(...newest.map(line).reverse());
      }
      // A read after the first cursor closes the gap before it.
      if (!cursor || page.changes.length) await changed();
      state.textContent = page.more ? 'too many to name each' : 'watching';
      cursor = page.more ? null : page.cursor;
      await rest(PAUSE_MS);
    } catch (error) {
      if (signal.aborted) return;
      [cursor, state.textContent] = [null, `interrupted: ${error.message}`];
      if ([401, 403, 409].includes(error.status)) return;
      await rest(RETRY_MS);
    }
  }
}

function line(change) {
  const key = keyOf(change);
  const name = change.deleted ? el('span', {}, shown(key)) : link(address('value', { key }), shown(key));
  const what = el(
    'span',
    { class: change.deleted ? 'bad' : 'good' },
    change.deleted ? 'deleted' : `written, ${bytes(change.bytes)}`,
  );
  return el('li', {}, quiet(clock(change.timestamp / 1000)), name, what);
}
