// Lists the keys with a prefix, page by page, with their short values. It only reads.

import { ask, cell } from './data.js';
import { byId, bytes, el, setText } from './dom.js';

const PAGE_KEYS = 50;

let loading = new AbortController();

const time = (micros) => (micros ? new Date(micros / 1000).toISOString().slice(0, 19) : '');

function row(it) {
  const value = it.value ?? (it.value_base64 && `base64: ${it.value_base64}`);
  return el(
    'tr',
    {},
    el('th', { scope: 'row' }, it.key ?? `base64: ${it.key_base64}`),
    value === undefined ? el('td', { class: 'quiet' }, 'not shown') : cell(value),
    el('td', { class: 'number' }, bytes(it.bytes)),
    el('td', {}, time(it.timestamp)),
    el('td', {}, time(it.expires_at)),
  );
}

/** Shows a page. `cursors` has the last key of each page before it, escaped. */
async function show(prefix, cursors) {
  loading.abort();
  loading = new AbortController();
  const { signal } = loading;
  const turn = (text, to) => {
    const button = el('button', { type: 'button', class: 'link' }, text);
    button.addEventListener('click', () => show(prefix, to));
    return button;
  };
  const after = cursors.length ? `&after=${cursors.at(-1)}` : '';
  const path = `/values/?values=true&limit=${PAGE_KEYS}&prefix=${encodeURIComponent(prefix)}${after}`;
  const page = await ask(path, { signal })
    .then((answer) => answer.json())
    .catch((error) => ({ values: [], error: error.message }));
  if (signal.aborted) return;
  const [first, count] = [cursors.length * PAGE_KEYS, page.values.length];
  byId('keys-content').hidden = !count;
  byId('keys-rows').tBodies[0].replaceChildren(...page.values.map(row));
  byId('keys-turns').replaceChildren(
    ...(first ? [turn('Previous keys', cursors.slice(0, -1))] : []),
    ...(page.next ? [turn('Next keys', [...cursors, page.next])] : []),
  );
  byId('keys-state').className = page.error ? 'bad' : 'quiet';
  const summary = count ? `Keys ${first + 1} to ${first + count}.` : 'No keys.';
  setText(byId('keys-state'), page.error ?? summary);
}

byId('keys-form').addEventListener('submit', (event) => {
  event.preventDefault();
  show(byId('keys-prefix').value, []);
});
