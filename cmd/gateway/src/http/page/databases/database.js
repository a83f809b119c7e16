// The view of one database, now or at an earlier time: its actions and its tabs.

import { address, go } from '../core/address.js';
import { may, session } from '../core/api.js';
import { shown } from '../core/bytes.js';
import { bar, button, heading, notice, stack, tabs, trail } from '../ui/widgets.js';
import { branch, download, removeDatabase, restore, timeName } from './actions.js';
import { editor } from './editor.js';
import { historyTab } from './history.js';
import { rowsTab } from './rows.js';
import { schemaTab } from './schema.js';

const TABS = [
  { name: undefined, label: 'Rows', show: rowsTab },
  { name: 'schema', label: 'Schema', show: schemaTab },
  { name: 'sql', label: 'SQL', show: (target, leaving) => editor(() => target, leaving) },
  { name: 'history', label: 'History', show: historyTab },
];

/** @param {Record<string, string>} options @param {AbortSignal} leaving */
export function databaseView({ id = '', at, tab, table }, leaving) {
  const target = { id, at };
  // A signed token only runs SQL.
  const isSigned = Boolean(session.rights.database);
  const mayChange = !isSigned && may('write', id);
  const offered = TABS.filter((it) => !isSigned || it.name !== 'history');
  const open = offered.find((it) => it.name === tab) ?? offered[0];
  return stack(
    heading(
      trail([['Databases', address('databases')], [shown(id)]]),
      mayChange && !at && button('Delete', () => removeDatabase(id), { icon: 'remove', class: 'danger' }),
      mayChange && button('Branch', () => branch(target), { icon: 'branch' }),
      !isSigned && button('Download', () => download(target), { icon: 'download' }),
    ),
    at &&
      notice(
        'warn',
        `You are reading the past: ${timeName(at)}.`,
        bar(
          mayChange && button('Restore', () => restore(target), { icon: 'history' }),
          button('Back to the present', () => go('database', { id, tab, table })),
        ),
      ),
    tabs(
      offered.map((it) => [it.label, address('database', { ...target, tab: it.name, table })]),
      open.label,
    ),
    open.show(target, leaving),
  );
}
