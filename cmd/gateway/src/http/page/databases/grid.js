// Shows rows, each cell by its type. Arrow keys move between cells, and Enter or a click opens one in full.

import { fromBase64, utf8 } from '../core/bytes.js';
import { code } from '../ui/code.js';
import { dialog } from '../ui/dialog.js';
import { el } from '../ui/dom.js';
import { bytes } from '../ui/format.js';
import { preview } from '../ui/preview.js';
import { bar, button, notice, quiet, save, scrolling } from '../ui/widgets.js';
import { run } from './sql.js';

const LETTERS_MAX = 200;
const MOVES = { ArrowUp: [-1, 0], ArrowDown: [1, 0], ArrowLeft: [0, -1], ArrowRight: [0, 1] };
const VECTOR_TYPE = /^(F\w+_BLOB|FLOAT\w+)\s*\(/i;

/**
 * @param {import('./sql.js').Target} target
 * @param {import('./select.js').Column[]} columns
 * @param {import('./sql.js').Cell[][]} rows
 * @param {{sort: string, desc: string, change: (name: string) => unknown}} [order]
 */
export function grid(target, columns, rows, order) {
  const body = el('tbody', {}, ...rows.map((row) => el('tr', {}, ...row.map((value, at) => cell(value, columns[at])))));
  const place = (event) => {
    const td = event.target.closest('td');
    return [td.parentElement.sectionRowIndex, td.cellIndex];
  };
  const open = (/** @type {number[]} */ [row, at]) => inspect(target, columns[at], rows[row][at]);
  body.addEventListener('click', (event) => getSelection().isCollapsed && open(place(event)));
  body.addEventListener('keydown', (event) => {
    const [[row, at], move] = [place(event), MOVES[event.key]];
    if (event.altKey || (!move && event.key !== 'Enter')) return;
    event.preventDefault();
    if (move) body.rows[row + move[0]]?.cells[at + move[1]]?.focus();
    else open([row, at]);
  });
  body.querySelector('td')?.setAttribute('tabindex', '0');
  const isNumeric = (at) => ['integer', 'real'].includes(typeOf(rows.find((row) => row[at] !== null)?.[at] ?? null));
  const head = el('tr', {}, ...columns.map((column, at) => header(column, isNumeric(at), order)));
  return scrolling('Rows', el('table', { class: 'rows' }, el('thead', {}, head), body));
}

function header({ name, type = '', pk = 0 }, isNumeric, order) {
  const direction = order?.sort === name && (order.desc ? 'descending' : 'ascending');
  const label = order ? button(name, () => order.change(name), { class: 'bare', title: 'Sort by this column' }) : name;
  const about = order && el('small', {}, `${type.toLowerCase() || 'any'}${pk ? ' · key' : ''}`);
  return el('th', { scope: 'col', 'aria-sort': direction, class: isNumeric && 'number' }, label, about);
}

function typeOf(value) {
  if (value === null) return 'null';
  if (typeof value === 'string') return 'text';
  if ('base64' in value) return 'blob';
  return /[.e]/i.test(value.digits) ? 'real' : 'integer';
}

function cell(value, column) {
  const type = typeOf(value);
  const text = type === 'blob' ? summary(value.base64, column.type ?? '') : (value?.digits ?? value ?? 'NULL');
  return el(
    'td',
    { class: `cell-${type}`, tabindex: -1 },
    LETTERS_MAX < text.length ? `${text.slice(0, LETTERS_MAX)}…` : text,
  );
}

/** A blob in a few words. Of the usual kind of vector, these are its first numbers. */
function summary(base64, type) {
  const length = Math.floor((base64.replaceAll('=', '').length * 3) / 4);
  if (!/^(F32_BLOB|FLOAT32)/i.test(type) || length % 4)
    return `${VECTOR_TYPE.test(type) ? 'vector' : 'blob'}, ${bytes(length)}`;
  const first = Array.from(new Float32Array(fromBase64(base64.slice(0, 16)).buffer), (it) => Number(it.toPrecision(3)));
  return `[${first.join(', ')}${12 < length ? `, … ${length / 4 - 3} more` : ''}]`;
}

function inspect(target, column, value) {
  const type = typeOf(value);
  if (type !== 'text' && type !== 'blob')
    return dialog({ title: column.name, body: [quiet(type), code(value?.digits ?? 'NULL')] });
  const [content, vector] = [type === 'blob' ? fromBase64(value.base64) : utf8(value), el('div')];
  const extract = () =>
    run(target, 'SELECT vector_extract(?)', { params: [value] }).then(
      ({ rows }) => vector.replaceChildren(code(rows[0][0])),
      (error) => vector.replaceChildren(notice('warn', error.message)),
    );
  const isVector = type === 'blob' && VECTOR_TYPE.test(column.type ?? '');
  if (isVector) extract();
  const actions = bar(
    quiet(`${type}, ${bytes(content.length)}`),
    type === 'blob' && !isVector && target.id && button('Read as a vector', extract),
    button('Download', () => save(column.name, content), { icon: 'download' }),
  );
  return dialog({ title: column.name, body: [actions, vector, preview(content)], isWide: true });
}
