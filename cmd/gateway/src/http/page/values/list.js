// The view of a folder: the folders and values directly in it, a page at a time.

import { address, here, note } from '../core/address.js';
import { may, session } from '../core/api.js';
import { keyOf, shown } from '../core/bytes.js';
import { bytes } from '../ui/format.js';
import { icon } from '../ui/icons.js';
import { paged } from '../ui/region.js';
import { bar, button, empty, heading, link, quiet, searchBox, stack, table, when } from '../ui/widgets.js';
import { createValue } from './edit.js';
import { folderOf, folderTrail } from './folders.js';
import { live } from './live.js';
import { removeFolder } from './remove.js';
import { uploader } from './upload.js';

const COLUMNS = [
  ['Name', 'name'],
  ['Size', 'number'],
  ['Written', 'number'],
  ['Expires', 'number minor'],
];

/** @param {Record<string, string>} options @param {AbortSignal} leaving */
export function valuesView({ prefix = '', find = '' }, leaving) {
  if (session.rights.database)
    return stack(heading('Values'), empty('alert', 'This token opens only one database', 'It is under Databases.'));
  if (!may('read', prefix)) return stack(heading('Values'), ownPrefixes('values'));
  const list = paged(leaving, {
    path: '/values/',
    options: () => ({ prefix: prefix + (here().options.find ?? ''), delimiter: '/' }),
    entriesOf: (page) => [...page.folders, ...page.values],
    draw: (entries) => draw(prefix, entries),
  });
  const search = (text) => {
    note({ find: text, cursor: null });
    list.reload();
  };
  const feed = live(prefix, list.reload, leaving);
  const upload = may('write', prefix) ? uploader(prefix, list.reload, leaving) : null;
  const actions = upload && [
    prefix && button('Delete folder', () => removeFolder(prefix), { icon: 'remove', class: 'danger' }),
    upload.button,
    button('New value', () => createValue(prefix), { icon: 'add', class: 'primary' }),
  ];
  return stack(
    heading(folderTrail(prefix), ...(actions ?? [])),
    bar(searchBox('Begins with…', find, search, leaving), feed.toggle, button('Refresh', list.reload)),
    upload?.progress,
    feed.panel,
    list.element,
  );
}

/** The prefixes of the token, as links into a view. @param {'values' | 'databases'} path */
export function ownPrefixes(path) {
  const rows = session.rights.prefixes.map((prefix) => [
    link(address(path, { prefix }), icon('values'), shown(prefix)),
  ]);
  return stack(quiet('Your token is limited to these prefixes.'), table('Prefixes', [['Prefix', 'name']], rows));
}

function draw(prefix, entries) {
  if (!entries.length) {
    if (here().options.find) return empty('values', 'No name begins like this', 'Upper and lower case differ.');
    const advice = may('write', prefix) ? 'Create a value, or drop files here. A slash in a key makes a folder.' : '';
    return empty('values', prefix ? 'This folder is empty' : 'No values yet', advice);
  }
  const row = (entry) => {
    const key = keyOf(entry);
    const name = shown(key.slice(folderOf(prefix).length)) || '(no name)';
    if (!entry.version) return [link(address('values', { prefix: key }), icon('values'), name)];
    const expiry = entry.expires_at ? when(entry.expires_at) : quiet('never');
    return [link(address('value', { key }), icon('file'), name), bytes(entry.bytes), when(entry.timestamp), expiry];
  };
  return table(
    'Values',
    COLUMNS,
    [...entries.filter((it) => !it.version), ...entries.filter((it) => it.version)].map(row),
  );
}
