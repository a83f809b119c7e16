// The view of all databases: a list with search, the largest and busiest, deleted ones, and a query on many.

import { address, here, note, query } from '../core/address.js';
import { json, may, session } from '../core/api.js';
import { shown } from '../core/bytes.js';
import { el } from '../ui/dom.js';
import { bytes, plural } from '../ui/format.js';
import { icon } from '../ui/icons.js';
import { paged, region } from '../ui/region.js';
import {
  bar,
  button,
  empty,
  field,
  heading,
  link,
  quiet,
  searchBox,
  stack,
  table,
  tabs,
  textInput,
  trail,
  when,
} from '../ui/widgets.js';
import { ownPrefixes } from '../values/list.js';
import { createDatabase } from './actions.js';
import { editor } from './editor.js';

const TABS = [
  { name: undefined, label: 'All', show: (prefix, leaving) => listing(prefix, false, leaving) },
  { name: 'usage', label: 'Usage', show: usage },
  { name: 'deleted', label: 'Deleted', show: (prefix, leaving) => listing(prefix, true, leaving) },
  { name: 'sql', label: 'Query many', show: queryMany },
];
const ID = ['Database', 'name'];

const opener = (id, tab) => link(address('database', { id, tab }), icon('databases'), shown(id));

/** @param {Record<string, string>} options @param {AbortSignal} leaving */
export function databasesView({ prefix = '', tab }, leaving) {
  const { database } = session.rights;
  if (database)
    return stack(
      heading('Databases'),
      quiet('Your token opens one database.'),
      table('Databases', [ID], [[opener(database)]]),
    );
  if (!may('read', prefix)) return stack(heading('Databases'), ownPrefixes('databases'));
  const open = TABS.find((it) => it.name === tab) ?? TABS[0];
  const title = prefix ? trail([['Databases', address('databases')], [`${shown(prefix)}…`]]) : 'Databases';
  return stack(
    heading(
      title,
      may('write', prefix) && button('New database', () => createDatabase(prefix), { icon: 'add', class: 'primary' }),
    ),
    tabs(
      TABS.map((it) => [it.label, address('databases', { prefix, tab: it.name })]),
      open.label,
    ),
    open.show(prefix, leaving),
  );
}

function listing(prefix, deleted, leaving) {
  const list = paged(leaving, {
    path: '/segments/',
    options: () => ({ prefix, deleted, search: here().options.find || true }),
    entriesOf: (page) => page.segments,
    likely: (signal) => beginningWith(prefix, deleted, signal),
    draw: (entries) => (entries.length ? draw(entries, deleted) : none(deleted)),
  });
  const search = (text) => {
    note({ find: text.trim(), cursor: null });
    list.reload();
  };
  return stack(
    bar(searchBox('Search ids…', here().options.find, search, leaving), button('Refresh', list.reload)),
    list.element,
  );
}

/** The ids that begin with the searched text. Unlike those that contain it, they are found at once. */
async function beginningWith(prefix, deleted, signal) {
  const { find = '' } = here().options;
  const options = { prefix: find.startsWith(prefix) ? find : prefix + find, deleted, search: true, limit: 20 };
  return (await json(`/segments/${query(options)}`, { signal })).segments;
}

function none(deleted) {
  if (here().options.find) return empty('databases', 'No id contains this text');
  if (deleted)
    return empty('history', 'No deleted databases', 'A deleted database stays here until its history expires.');
  return empty(
    'databases',
    'No databases yet',
    'A database begins with its first write, or with an uploaded SQLite file.',
  );
}

function draw(entries, deleted) {
  const changed = ['Changed', 'number'];
  if (deleted)
    return table(
      'Deleted databases',
      [ID, changed],
      entries.map((it) => [opener(it.key, 'history'), when(it.timestamp)]),
    );
  const size = (it) =>
    it.error ? el('span', { class: 'bad', title: it.error }, 'unreadable') : bytes(it.database_bytes);
  return table(
    'Databases',
    [ID, ['Size', 'number'], changed],
    entries.map((it) => [opener(it.key), size(it), when(it.timestamp)]),
  );
}

function usage(prefix, leaving) {
  return region(leaving, async (signal) => {
    const found = await json(`/segments/${query({ overview: true, prefix })}`, { signal });
    if (!found.count && !found.complete)
      throw new Error('The nodes did not answer. See the overview for their health.');
    if (!found.count) return none(false);
    const count = `${found.complete ? '' : 'At least '}${plural(found.count, 'database')}`;
    const part =
      found.measured < found.count
        ? `. Only ${found.measured.toLocaleString('en')} were measured and ranked by size`
        : '';
    const ranking = (title, unit, rows, text) =>
      table(
        title,
        [
          [title, 'name'],
          [unit, 'number'],
        ],
        rows.map(([id, number]) => [opener(id), text(number)]),
      );
    const busiest = found.busiest.length
      ? ranking('Busiest', 'Scripts in the last minute', found.busiest, String)
      : empty('overview', 'No scripts in the last minute');
    return stack(
      el('p', {}, `${count}${part}, with ${bytes(found.bytes)} together.`),
      el('div', { class: 'halves' }, ranking('Largest', 'Size', found.largest, bytes), busiest),
    );
  }).element;
}

function queryMany(prefix, leaving) {
  const input = (name, placeholder) => {
    const made = textInput({ placeholder, value: here().options[name] });
    made.addEventListener('change', () => leaving.aborted || note({ [name]: made.value }));
    return made;
  };
  const [match, reduce] = [input('match', 'all, or such as ^shop-'), input('reduce', 'SELECT count(*) FROM results')];
  return stack(
    el(
      'div',
      { class: 'halves' },
      field('Ids that match this regular expression', match),
      field('A query that combines the rows, if any', reduce),
    ),
    editor(() => ({ prefix, match: match.value.trim() || '^', reduce: reduce.value.trim() || undefined }), leaving),
  );
}
