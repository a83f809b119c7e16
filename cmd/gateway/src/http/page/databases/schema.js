// A database's tables and columns, and the tab that shows their definitions.

import { address, here } from '../core/address.js';
import { nullIf } from '../core/api.js';
import { shown } from '../core/bytes.js';
import { code, colouredSql } from '../ui/code.js';
import { el } from '../ui/dom.js';
import { icon } from '../ui/icons.js';
import { region } from '../ui/region.js';
import { empty, link, stack, table } from '../ui/widgets.js';
import { records } from './sql.js';

/** The tables that SQLite and Tako keep for themselves come last. */
const TABLES = `SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND name <> 'sqlite_schema'
  ORDER BY type = 'shadow' OR name GLOB 'sqlite_*' OR name GLOB 'tako_*', name COLLATE NOCASE`;
const DEFINITIONS = `SELECT type, sql FROM sqlite_schema WHERE tbl_name = ? COLLATE NOCASE AND sql IS NOT NULL`;
const TITLES = { table: 'Definition', view: 'Definition', index: 'Indexes', trigger: 'Triggers' };

/** @param {import('./sql.js').Target} target @param {string} name @param {AbortSignal} signal */
export const columnsOf = (target, name, signal) =>
  records(target, 'SELECT * FROM pragma_table_xinfo(?) WHERE hidden <> 1', { params: [name], signal });

/**
 * The list of tables, beside what `draw` makes of the chosen one.
 * @param {import('./sql.js').Target} target
 * @param {AbortSignal} leaving
 * @param {(table: string, signal: AbortSignal) => Promise<Node>} draw
 */
export function withTables(target, leaving, draw) {
  const { tab, table: named } = here().options;
  const toTab = (name, label) => link(address('database', { id: target.id, tab: name }), label);
  return region(leaving, async (signal) => {
    const tables = await records(target, TABLES, { signal }).catch(nullIf(404));
    if (!tables) {
      return el(
        'div',
        { class: 'missing' },
        empty(
          'databases',
          `There ${target.at ? 'was' : 'is'} no such database`,
          'If it was deleted, its ',
          toTab('history', 'history'),
          ' may bring it back.',
        ),
      );
    }
    if (!tables.length) return empty('table', 'No tables yet', 'Create one in the ', toTab('sql', 'SQL editor'), '.');
    const chosen = named ?? tables[0].name;
    const entry = ({ name, type }) =>
      el(
        'a',
        {
          href: address('database', { ...target, tab, table: name }),
          'aria-current': name === chosen && 'true',
          title: name,
        },
        icon(type === 'view' ? 'view' : 'table'),
        el('span', {}, shown(name)),
      );
    const content = tables.some((it) => it.name === chosen)
      ? region(signal, (own) => draw(chosen, own)).element
      : empty('table', 'There is no such table', 'Choose another one.');
    return el(
      'div',
      { class: 'split' },
      el('nav', { class: 'tables scroll', 'aria-label': 'Tables' }, ...tables.map(entry)),
      content,
    );
  }).element;
}

/** @param {import('./sql.js').Target} target @param {AbortSignal} leaving */
export function schemaTab(target, leaving) {
  return withTables(target, leaving, async (name, signal) => {
    const ask = (sql) => records(target, sql, { params: [name], signal });
    const [columns, keys, definitions] = await Promise.all([
      columnsOf(target, name, signal),
      ask('SELECT * FROM pragma_foreign_key_list(?)'),
      ask(DEFINITIONS),
    ]);
    const row = (column) => {
      const rules = [column.pk && 'primary key', column.notnull && 'not null', column.hidden && 'generated'];
      const parents = keys
        .filter((key) => key.from === column.name)
        .map((key) => `${key.table}${key.to ? ` (${key.to})` : ''}`);
      return [
        column.name,
        el('code', {}, column.type || 'any'),
        rules.filter(Boolean).join(', '),
        column.dflt_value,
        parents.join(', '),
      ];
    };
    const parts = Object.entries(TITLES).flatMap(([type, title]) => {
      const sql = definitions.filter((it) => it.type === type).map((it) => `${it.sql};`);
      return sql.length ? [el('h2', { class: 'above' }, title), code(...colouredSql(sql.join('\n')))] : [];
    });
    return stack(
      table('Columns', [['Column'], ['Type'], ['Constraints'], ['Default'], ['References']], columns.map(row)),
      ...parts,
    );
  });
}
