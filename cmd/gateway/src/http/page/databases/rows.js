// The tab of rows: a database's tables, and a page of one of them with sorting and filters.

import { go, here, note } from '../core/address.js';
import { el } from '../ui/dom.js';
import { plural } from '../ui/format.js';
import { icon } from '../ui/icons.js';
import { region } from '../ui/region.js';
import { bar, button, empty, quiet, stack, textInput } from '../ui/widgets.js';
import { grid } from './grid.js';
import { columnsOf, withTables } from './schema.js';
import { OPERATORS, filtersOf, selection } from './select.js';
import { csvButtons, records, run } from './sql.js';

const PAGE_ROWS = 50;

/** @param {import('./sql.js').Target} target @param {AbortSignal} leaving */
export const rowsTab = (target, leaving) =>
  withTables(target, leaving, (table, signal) => browser(target, table, signal));

async function browser(target, table, leaving) {
  const columns = await columnsOf(target, table, leaving);
  const change = (options) => {
    note({ table, offset: null, ...options }, { isStep: true });
    return page.reload();
  };
  /** The numbers of rows by their queries, so that turning a page counts nothing again. */
  const counts = new Map();
  const count = (sql) => {
    if (!counts.has(sql)) counts.set(sql, records(target, sql, { signal: leaving, timeout: '3s' }));
    return counts.get(sql);
  };
  const page = region(leaving, (signal) => loadPage({ target, table, columns, change, count }, signal));
  const refresh = () => {
    counts.clear();
    return page.reload();
  };
  return stack(filterForm(columns, change, button('Refresh', refresh)), page.element);
}

async function loadPage({ target, table, columns, change, count }, signal) {
  const { options } = here();
  const { sort, desc } = options;
  const offset = /^\d{1,15}$/.test(options.offset) ? Number(options.offset) : 0;
  const sql = selection(table, columns, options);
  const result = await run(target, `${sql.rows} LIMIT ${PAGE_ROWS + 1} OFFSET ${offset}`, { signal, limit: PAGE_ROWS });
  const end = offset + result.rows.length;
  const range = quiet(result.rows.length ? `${(offset + 1).toLocaleString('en')} to ${end.toLocaleString('en')}` : '');
  if (result.rows.length) {
    (result.isCut ? count(sql.count) : Promise.resolve([{ count: end }])).then(
      ([all]) => range.append(` of ${plural(all.count, 'row')}`),
      () => range.append(', and more that were not counted'),
    );
  }
  const turn = (name) => change(sort === name ? { sort: !desc && name, desc: !desc } : { sort: name, desc: null });
  const typed = result.columns.map((name) => columns.find((it) => it.name === name) ?? { name });
  return stack(
    chips(filtersOf(options.where), change),
    grid(target, typed, result.rows, { sort, desc, change: turn }),
    !result.rows.length && empty('table', options.where ? 'No row matches these filters' : 'No rows'),
    bar(
      range,
      button('Open as SQL', () => go('database', { ...target, tab: 'sql', sql: sql.rows })),
      ...csvButtons(target, sql.rows, table),
      button('Previous', () => change({ offset: Math.max(0, offset - PAGE_ROWS) }), { disabled: !offset }),
      button('Next', () => change({ offset: end }), { disabled: !result.isCut }),
    ),
  );
}

const where = (filters) => ({ where: filters.length && JSON.stringify(filters) });

function chips(filters, change) {
  const chip = (filter) => {
    const label = filter.join(' ').trim();
    const remove = () => change(where(filters.filter((it) => it !== filter)));
    return button(label, remove, { icon: 'close', class: 'chip', 'aria-label': `Remove the filter ${label}` });
  };
  return bar(...filters.map(chip));
}

function filterForm(columns, change, more) {
  const select = (label, names) =>
    el('select', { 'aria-label': label }, ...names.map((value) => el('option', { value }, value)));
  const [column, operator] = [
    select(
      'Column',
      columns.map((it) => it.name),
    ),
    select('Operator', Object.keys(OPERATORS)),
  ];
  const text = textInput({ id: 'search', 'aria-label': 'Value', placeholder: 'Value' });
  operator.addEventListener('change', () => (text.disabled = operator.value.endsWith('null')));
  const form = el('form', { class: 'bar' }, column, operator, text, el('button', {}, icon('add'), 'Filter'), more);
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    change(
      where([...filtersOf(here().options.where), [column.value, operator.value, text.disabled ? '' : text.value]]),
    );
    text.value = '';
  });
  return form;
}
