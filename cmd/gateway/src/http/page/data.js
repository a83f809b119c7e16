// Requests for stored data, with the token in use, and the cells that show their values.

import { el } from './dom.js';

const TEXT_MAX = 300;

/** Options of `fetch` with the token in use. */
let credentials = null;

/** Sets these options. Returns true if they are new. */
export function useCredentials(options) {
  const isNew = JSON.stringify(options) !== JSON.stringify(credentials);
  credentials = options;
  return isNew;
}

/** Sends a request. An answer with an error is thrown, with its detail. */
export async function ask(path, options) {
  const answer = await fetch(path, { cache: 'no-store', ...credentials, ...options });
  if (!answer.ok) throw new Error((await answer.json()).detail);
  return answer;
}

/** The lines of an answer as they come. Numbers keep their digits, also beyond 2^53. */
export async function* lines(answer) {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  const exact = (_, value, context) => (typeof value === 'number' && context?.source) || value;
  let held = '';
  for (let piece; !(piece = await reader.read()).done; ) {
    const all = (held + piece.value).split('\n');
    held = all.pop();
    for (const line of all) yield JSON.parse(line, exact);
  }
}

/** The cell of a value of SQL. */
export function cell(value) {
  if (value === null) return el('td', { class: 'quiet' }, 'null');
  const text = String(value.base64 ?? value);
  return el('td', {}, TEXT_MAX < text.length ? `${text.slice(0, TEXT_MAX)}…` : text);
}
