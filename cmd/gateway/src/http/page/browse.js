// Shows one segment: its tables, their rows page by page, and its history. It only reads.

import { ask, cell, lines } from './data.js';
import { byId, el, setText } from './dom.js';

const PAGE_ROWS = 50;
const PAGE_POINTS = 20;
const TABLES = `SELECT name FROM sqlite_schema
  WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*' ORDER BY name`;

/** What is shown. `at` is null for the present; `before` begins the page of the history. */
let shown = null;
/** Ends the requests for what was shown before. */
let loading = new AbortController();

/** A button that opens a segment. Its owner handles the click. */
export const opener = (id) =>
  el('button', { type: 'button', class: 'link', 'data-segment': id }, id);

/** Opens a segment as it is now. */
export function browse(id) {
  byId('browse-id').value = id;
  byId('browse').scrollIntoView({ block: 'nearest' });
  show({ id, at: null, before: null, table: null, offset: 0 });
}

/** A button that changes what is shown. */
function choice(text, change, isCurrent = false) {
  const button = el('button', { type: 'button', class: 'link' }, text);
  if (isCurrent) button.setAttribute('aria-current', 'true');
  button.addEventListener('click', () => show({ ...shown, ...change }));
  return button;
}

async function query({ id, at }, sql, signal) {
  const path = `/sql/?format=stream${at ? `&at=${encodeURIComponent(at)}` : ''}`;
  const body = JSON.stringify({ sql, segments: [id] });
  const result = { columns: [], rows: [] };
  for await (const line of lines(await ask(path, { method: 'POST', body, signal }))) {
    if (Array.isArray(line)) result.rows.push(line);
    else if (line.columns) result.columns = line.columns;
    else if (line.error || line.failed?.length) throw new Error(line.error ?? line.failed[0].error);
  }
  return result;
}

async function showRows(view, signal) {
  const names = (await query(view, TABLES, signal)).rows.map(([name]) => name);
  const table = names.includes(view.table) ? view.table : names[0];
  if (table === undefined) return { tables: [], content: [], state: 'It has no table.' };
  const tables = names.map((name) => choice(name, { table: name, offset: 0 }, name === table));
  const { offset } = view;
  const sql = `SELECT * FROM "${table.replaceAll('"', '""')}" LIMIT ${PAGE_ROWS + 1} OFFSET ${offset}`;
  const { columns, rows } = await query(view, sql, signal);
  const page = rows.slice(0, PAGE_ROWS);
  const content = [
    el('thead', {}, el('tr', {}, ...columns.map((name) => el('th', { scope: 'col' }, name)))),
    el('tbody', {}, ...page.map((row) => el('tr', {}, ...row.map(cell)))),
  ];
  const turns = [];
  if (0 < offset) turns.push(choice('Previous rows', { offset: offset - PAGE_ROWS }));
  if (PAGE_ROWS < rows.length) turns.push(choice('Next rows', { offset: offset + PAGE_ROWS }));
  const state = page.length ? `Rows ${offset + 1} to ${offset + page.length}.` : 'No rows.';
  return { tables, content, turns, state };
}

async function showHistory({ id, at, before }, signal) {
  const from = before ? `&before=${encodeURIComponent(before)}` : '';
  const path = `/segments/${encodeURIComponent(id)}?history&limit=${PAGE_POINTS}${from}`;
  const { points, marks, next } = await (await ask(path, { signal })).json();
  const row = (button, cause) =>
    el('tr', {}, el('th', { scope: 'row' }, button), el('td', {}, cause));
  const point = (time, cause) => row(choice(time, { at: time, offset: 0 }, time === at), cause);
  return [
    row(choice('now', { at: null, before: null, offset: 0 }, at === null), ''),
    ...marks.map(({ time, name }) => point(time, `mark ${name}`)),
    ...points.map(({ time, cause }) => point(time, cause)),
    ...(next ? [row(choice('Older points', { before: next }), '')] : []),
  ];
}

async function show(view) {
  loading.abort();
  loading = new AbortController();
  const { signal } = loading;
  shown = view;
  const [rows, history] = await Promise.all([
    showRows(view, signal).catch((error) => ({ state: error.message, hasFailed: true })),
    showHistory(view, signal).catch((error) => [
      el('tr', {}, el('td', { colspan: 2, class: 'quiet' }, error.message)),
    ]),
  ]);
  if (signal.aborted) return;
  byId('browse-content').hidden = false;
  byId('browse-tables').replaceChildren(...(rows.tables ?? []));
  byId('browse-rows').replaceChildren(...(rows.content ?? []));
  byId('browse-turns').replaceChildren(...(rows.turns ?? []));
  byId('browse-history').tBodies[0].replaceChildren(...history);
  byId('browse-state').className = rows.hasFailed ? 'bad' : 'quiet';
  setText(byId('browse-state'), `${view.at ? `At ${view.at}: ` : ''}${rows.state}`);
}

byId('browse-form').addEventListener('submit', (event) => {
  event.preventDefault();
  browse(byId('browse-id').value);
});
