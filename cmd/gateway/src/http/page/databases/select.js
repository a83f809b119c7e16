// Builds the query for a table's rows from the sorting and filters in the address. All functions are pure.

/**
 * @typedef {{name: string, type?: string, pk?: number}} Column
 * @typedef {[column: string, operator: string, value: string]} Filter
 */

/** @param {string} name */
export const identifier = (name) => `"${name.replaceAll('"', '""')}"`;
const literal = (text) => `'${text.replaceAll("'", "''")}'`;
const like = (name, pattern) => `${name} LIKE ${literal(pattern)} ESCAPE '\\'`;
const plain = (text) => text.replace(/[\\%_]/g, '\\$&');

/**
 * By its label, the condition of an operator. `forms` are the literals that the typed text may mean, the likelier first.
 * @type {Record<string, (name: string, forms: string[], text: string) => string>}
 */
export const OPERATORS = {
  contains: (name, _, text) => like(name, `%${plain(text)}%`),
  'begins with': (name, _, text) => like(name, `${plain(text)}%`),
  '=': (name, forms) => `${name} IN (${forms.join(', ')})`,
  '≠': (name, forms) => forms.map((form) => `${name} IS NOT ${form}`).join(' AND '),
  '<': (name, [form]) => `${name} < ${form}`,
  '≤': (name, [form]) => `${name} <= ${form}`,
  '>': (name, [form]) => `${name} > ${form}`,
  '≥': (name, [form]) => `${name} >= ${form}`,
  'is null': (name) => `${name} IS NULL`,
  'is not null': (name) => `${name} IS NOT NULL`,
};

/** @param {string} [text] The option `where` of the address. @returns {Filter[]} */
export function filtersOf(text = '[]') {
  const isValid = (it) =>
    it.length === 3 && it.every((part) => typeof part === 'string') && Object.hasOwn(OPERATORS, it[1]);
  try {
    const filters = JSON.parse(text);
    if (filters.every(isValid)) return filters;
  } catch {
    // The error below says it better.
  }
  throw new Error('The filters in this address are damaged. Choose the table again.');
}

/** @param {string} table @param {Column[]} columns @param {Record<string, string>} options */
export function selection(table, columns, { where, sort, desc }) {
  // SQLite would read an unknown name in double quotes as a text.
  const known = (name) => {
    const column = columns.find((it) => it.name === name);
    if (!column) throw new Error(`The table has no column ${name}. Choose the table again.`);
    return column;
  };
  const conditions = filtersOf(where).map(([name, operator, text]) => {
    const isNumber =
      !/char|clob|text/i.test(known(name).type) && /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i.test(text.trim());
    return OPERATORS[operator](identifier(name), [...(isNumber ? [text.trim()] : []), literal(text)], text);
  });
  const from = `FROM ${identifier(table)}${conditions.length ? `\nWHERE ${conditions.join('\n  AND ')}` : ''}`;
  const order = sort ? `\nORDER BY ${identifier(known(sort).name)}${desc ? ' DESC' : ''}` : '';
  return { rows: `SELECT * ${from}${order}`, count: `SELECT count(*) AS count ${from}` };
}
