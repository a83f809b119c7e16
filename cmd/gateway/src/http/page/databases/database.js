// The view of one database, now or at an earlier time: its actions and its tabs.

import { address, go, note, refresh } from '../core/address.js';
import { may, serverTime, session } from '../core/api.js';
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

const UNIT_MICROS = { ms: 1e3, s: 1e6, m: 60e6, h: 3_600e6, d: 86_400e6 };

/** Replaces a time such as -10m in the address by a fixed one, so that Restore takes the content that is shown. */
function fixTime(id, at, leaving) {
  const view = stack(heading(shown(id)));
  const fix = async () => {
    const parts = [...at.matchAll(/(\d+(?:\.\d+)?)(ms|[smhd])/g)];
    if (at.slice(1) !== parts.map(([part]) => part).join('')) throw new Error(`${at} is no time; write it as -10m.`);
    const ago = parts.reduce((sum, [, count, unit]) => sum + count * UNIT_MICROS[unit], 0);
    const now = Number(await serverTime());
    if (leaving.aborted) return;
    note({ at: String(Math.max(0, Math.round(now - ago))) });
    refresh();
  };
  fix().catch((error) => view.append(notice('bad', error.message)));
  return view;
}

/** @param {Record<string, string>} options @param {AbortSignal} leaving */
export function databaseView({ id = '', at, tab, table }, leaving) {
  if (/^\s*[-−]/.test(at ?? '')) return fixTime(id, at.trim(), leaving);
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
