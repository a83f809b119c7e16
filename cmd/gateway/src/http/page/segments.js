// The segments of the cluster, and a box for queries that only read. The overview asks every
// partition, so it is fetched once and on request, not with each poll.

import { browse, opener } from './browse.js';
import { ask, cell, lines, useCredentials } from './data.js';
import { byId, bytes, el, fill, setText } from './dom.js';

const ROWS_MAX = 200;

let running = null;

/** Fetches the overview when the page opens, and with each new token. */
export function showSegments(options) {
  if (useCredentials(options)) overview();
}

async function overview() {
  let found = null;
  try {
    const prefix = encodeURIComponent(byId('segments-prefix').value);
    found = await (await ask(`/segments/?overview&prefix=${prefix}`)).json();
    const count = `${found.complete ? '' : 'at least '}${found.count}`;
    const part = found.measured < found.count ? ` in the first ${found.measured}` : '';
    setText(byId('segments-count'), `${count}, ${bytes(found.bytes)}${part}`);
  } catch (error) {
    setText(byId('segments-count'), `not shown: ${error.message}`);
  }
  byId('segments').hidden = !found?.count;
  ranking('busiest', found?.busiest ?? [], String);
  ranking('largest', found?.largest ?? [], bytes);
}

function ranking(name, rows, text) {
  const row = ([id, number]) =>
    el('tr', {}, el('th', { scope: 'row' }, opener(id)), el('td', { class: 'number' }, text(number)));
  fill(byId(name).tBodies[0], rows.map(row));
}

/** Shows the rows of the query. Returns a summary. */
async function query(signal) {
  const [which, table] = [byId('query-segment').value.trim(), byId('rows')];
  const isMany = byId('query-many').checked;
  const body = JSON.stringify({
    sql: byId('query-sql').value,
    reduce: byId('query-reduce').value.trim() || null,
    segments: isMany ? null : [which],
  });
  table.replaceChildren();
  const path = `/sql/?format=stream${isMany ? `&match=${encodeURIComponent(which)}` : ''}`;
  let [first, header, rows] = [[], null, 0];
  for await (const line of lines(await ask(path, { method: 'POST', body, signal }))) {
    if (Array.isArray(line)) {
      if (ROWS_MAX < ++rows) return `The first ${ROWS_MAX} rows.`;
      table.lastChild.append(el('tr', {}, ...[...first, ...line].map(cell)));
    } else if (line.columns) {
      first = isMany && line.segment ? [line.segment] : [];
      const names = [...first.map(() => 'segment'), ...line.columns];
      const next = el('tr', {}, ...names.map((name) => el('th', { scope: 'col' }, name)));
      if (!next.isEqualNode(header)) table.append(el('thead', {}, next), el('tbody'));
      header = next;
    } else if (line.error) {
      throw new Error(line.error);
    } else if (line.failed) {
      const failed = line.failed.slice(0, 5).map((it) => `${it.segment ?? ''}: ${it.error}`);
      if (failed.length) throw new Error(`${line.failures} failed. ${failed.join('; ')}`);
      return `Rows: ${rows}. Segments: ${line.segments}.`;
    } else {
      say('quiet', `${line.progress} segments so far…`);
    }
  }
  throw new Error('The answer is incomplete.');
}

function say(level, text) {
  byId('query-state').className = level;
  setText(byId('query-state'), text);
}

byId('segments').addEventListener('click', ({ target }) => {
  if (target.dataset.segment) browse(target.dataset.segment);
});

byId('segments-form').addEventListener('submit', (event) => {
  event.preventDefault();
  overview();
});

byId('query').addEventListener('submit', async (event) => {
  event.preventDefault();
  if (running) return running.abort();
  running = new AbortController();
  setText(byId('query-run'), 'Stop');
  say('quiet', '');
  try {
    say('quiet', await query(running.signal));
  } catch (error) {
    say('bad', running.signal.aborted ? 'Stopped.' : error.message);
  }
  running.abort();
  running = null;
  setText(byId('query-run'), 'Run');
});
