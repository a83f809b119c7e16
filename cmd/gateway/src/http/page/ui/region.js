// A part of a view whose content comes from requests: it shows that it loads, its content, or why it failed.

import { here, note, query } from '../core/address.js';
import { json } from '../core/api.js';
import { el } from './dom.js';
import { plural } from './format.js';
import { bar, button, notice, quiet, stack } from './widgets.js';

const PAGE_ENTRIES = 100;

/**
 * A later `reload` ends an earlier one, so an old answer never replaces a newer one.
 * @param {AbortSignal} leaving
 * @param {(signal: AbortSignal, show: (early: Node) => void) => Promise<Node>} load
 */
export function region(leaving, load) {
  const element = el('div', { class: 'region', tabindex: -1 }, el('p', { class: 'loading' }, 'Loading…'));
  let running = new AbortController();
  async function reload() {
    running.abort();
    running = new AbortController();
    const signal = AbortSignal.any([leaving, running.signal]);
    const show = (content) => signal.aborted || swap(element, content);
    element.ariaBusy = 'true';
    show(await load(signal, show).catch((error) => notice('bad', error.message, button('Try again', reload))));
    if (!signal.aborted) element.ariaBusy = null;
  }
  queueMicrotask(reload);
  return { element, reload };
}

/** Replaces the content. The focus goes to the element with the same `data-focus`. */
function swap(element, content) {
  const hadFocus = element.contains(document.activeElement);
  const name = document.activeElement.getAttribute('data-focus');
  const left = element.querySelector('.scroll')?.scrollLeft ?? 0;
  element.replaceChildren(content);
  element.querySelector('.scroll')?.scrollTo(left, 0);
  if (!hadFocus) return;
  const same = [...element.querySelectorAll('[data-focus]:not(:disabled)')].find((it) => it.dataset.focus === name);
  (same ?? element).focus({ preventScroll: true });
}

/**
 * A region with one page of a listing. The server may answer with short pages, which are shown as they come.
 * @param {AbortSignal} leaving
 * @param {object} listing
 * @param {string} listing.path
 * @param {() => import('../core/address.js').Options} listing.options
 * @param {(page: any) => any[]} listing.entriesOf
 * @param {(entries: any[]) => Node} listing.draw
 * @param {(signal: AbortSignal) => Promise<any[]>} [listing.likely] Entries to show while a long search has none.
 */
export function paged(leaving, { path, options, entriesOf, draw, likely }) {
  /** For the cursor of a page, that of the page before. */
  const earlier = new Map();
  const turn = (cursor) => async () => {
    note({ cursor }, { isStep: true });
    await made.reload();
    scrollTo(0, 0);
  };
  let drawn = null;
  const made = region(leaving, async (signal, show) => {
    const [first, entries, asked] = [here().options.cursor, [], options()];
    const isAgain = drawn === location.hash;
    let [cursor, guesses] = [first, null];
    for (;;) {
      const page = await json(path + query({ ...asked, cursor, limit: PAGE_ENTRIES - entries.length }), { signal });
      entries.push(...entriesOf(page));
      cursor = page.cursor;
      if (!cursor || PAGE_ENTRIES <= entries.length) break;
      if (isAgain) continue;
      const early = entries.length || first || !likely ? entries : (guesses ??= await likely(signal));
      show(stack(0 < early.length && draw(early), el('p', { class: 'loading' }, 'Looking for more…')));
    }
    earlier.set(cursor, first);
    drawn = location.hash;
    const back = button(earlier.has(first) || !first ? 'Previous' : 'First page', turn(earlier.get(first)), {
      disabled: !first,
    });
    const turns = first || cursor ? [back, button('Next', turn(cursor), { disabled: !cursor })] : [];
    const count = `${plural(entries.length, 'entry', 'entries')}${cursor ? ', and more follow' : ''}`;
    return stack(draw(entries), (first || 0 < entries.length) && bar(quiet(count), ...turns));
  });
  return made;
}
