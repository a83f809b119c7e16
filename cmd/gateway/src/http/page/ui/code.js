// Shows SQL, JSON and bytes. Tokens are only coloured and indented, so numbers keep all their digits.

import { hex } from '../core/bytes.js';
import { el } from './dom.js';

/** Longer texts are shown without colours. */
const COLOURED_MAX = 50_000;
const INDENT_MAX = 40;
const KEYWORDS = new Set(
  `add all alter and as asc begin between by case cast check collate column commit conflict create cross default delete
  desc distinct do drop else end except exists explain foreign from glob group having if in index inner insert intersect
  into is join key left like limit match not null offset on or order outer over partition pragma primary recursive
  references rename replace returning select set strict table then trigger union unique update using vacuum values view
  virtual when where window with without`.split(/\s+/),
);
const SQL_TOKEN = /--[^\n]*|\/\*.*?(?:\*\/|$)|'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?|\w+|\s+|./gsu;
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[\w.+-]+|\S/g;

const isComment = (token) => /^(--|\/\*)/.test(token);
const tinted = (kind, token) => el('span', { class: `token-${kind}` }, token);

/** The script without comments, split at its semicolons. @param {string} sql */
export function statements(sql) {
  const all = [''];
  for (const token of sql.match(SQL_TOKEN) ?? []) {
    if (token === ';') all.push('');
    else all[all.length - 1] += isComment(token) ? ' ' : token;
  }
  return all.filter((it) => it.trim());
}

/** @param {string} sql */
export function colouredSql(sql) {
  if (COLOURED_MAX < sql.length) return [sql];
  return (sql.match(SQL_TOKEN) ?? []).map((token) => {
    if (isComment(token)) return tinted('comment', token);
    if (token.startsWith("'")) return tinted('text', token);
    if (/^\d/.test(token)) return tinted('number', token);
    return KEYWORDS.has(token.toLowerCase()) ? tinted('word', token) : token;
  });
}

/** The reason why a text is no JSON, or `null`. @param {string} text */
export function jsonError(text) {
  try {
    JSON.parse(text.trimStart());
    return null;
  } catch (error) {
    return error.message;
  }
}

/** Indents valid JSON. @param {string} text */
export function indentedJson(text) {
  const tint = COLOURED_MAX < text.length ? (_, token) => token : tinted;
  let depth = 0;
  const line = (by) => `\n${'  '.repeat(Math.min(INDENT_MAX, (depth += by)))}`;
  const parts = text.match(JSON_TOKEN).map((token, at, all) => {
    if (token === '{' || token === '[') return token + line(1);
    if (token === '}' || token === ']') return line(-1) + token;
    if (token === ',') return token + line(0);
    if (token === ':') return ': ';
    if (token.startsWith('"')) return tint(all[at + 1] === ':' ? 'word' : 'text', token);
    return tint('number', token);
  });
  return tint === tinted ? parts : [parts.join('')];
}

/** @param {Uint8Array} bytes */
export function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = [...bytes.subarray(at, at + 16)];
    const letters = String.fromCharCode(...row).replace(/[^ -~]/g, '.');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${row.map(hex).join(' ').padEnd(47)}  ${letters}`);
  }
  return lines.join('\n');
}

export const code = (...children) => el('pre', { class: 'code scroll', tabindex: 0 }, ...children);
