// The parts of which all views are made.

import { byId, el } from './dom.js';
import { ago, moment } from './format.js';
import { icon } from './icons.js';

const TOAST_MS = 8_000;
const TYPING_MS = 200;

/**
 * A button. It ignores clicks while `act` runs, and shows the error if that fails.
 * @param {string} label
 * @param {() => unknown} act
 * @param {{icon?: string} & import('./dom.js').Attributes} attributes
 */
export function button(label, act, { icon: name, ...attributes } = {}) {
  const made = el('button', { type: 'button', 'data-focus': label, ...attributes }, name && icon(name), label);
  made.addEventListener('click', async () => {
    if (made.ariaBusy) return;
    made.ariaBusy = 'true';
    await reporting(act);
    made.ariaBusy = null;
  });
  return made;
}

/** Runs an action, and shows its error. @param {() => unknown} act */
export async function reporting(act) {
  try {
    await act();
  } catch (error) {
    if (error.name !== 'AbortError') toast(error.message, { level: 'bad' });
  }
}

/**
 * Tells the result of an action. An error, or a message with a way to undo, stays until it is closed.
 * @param {string} text
 * @param {{level?: string, undo?: () => unknown, more?: Node}} options
 */
export function toast(text, { level = 'good', undo, more } = {}) {
  const made = el(
    'div',
    { class: `toast ${level}` },
    el('div', {}, text, more),
    undo && button('Undo', async () => (await undo()) === false || made.remove()),
    button('', () => made.remove(), { icon: 'close', class: 'bare', 'aria-label': 'Dismiss' }),
  );
  byId('toasts').append(made);
  made.scrollIntoView({ block: 'nearest' });
  if (level === 'good' && !undo && !more) setTimeout(() => made.remove(), TOAST_MS);
}

export const link = (href, ...children) => el('a', { href, 'data-focus': href }, ...children);
export const bar = (...children) => el('div', { class: 'bar' }, ...children);
export const stack = (...children) => el('div', { class: 'stack' }, ...children);
export const quiet = (...children) => el('span', { class: 'quiet' }, ...children);
export const field = (label, control) => el('label', { class: 'field' }, el('span', {}, label), control);
export const textInput = (attributes = {}) =>
  el('input', { spellcheck: 'false', autocapitalize: 'off', autocomplete: 'off', ...attributes });
export const notice = (level, ...children) =>
  el('div', { class: `notice ${level}`, role: level === 'bad' ? 'alert' : null }, ...children);

/** A view's title, and its actions. */
export const heading = (title, ...actions) =>
  el('div', { class: 'heading' }, el('h1', { tabindex: -1 }, title), bar(...actions));

/** A title whose earlier parts are links. @param {string[][]} parts Each has a label and an address. */
export function trail(parts) {
  const part = ([label, href], at) =>
    at === parts.length - 1 ? el('bdi', {}, label) : [link(href, el('bdi', {}, label)), quiet(' / ')];
  return el('span', { class: 'trail' }, ...parts.flatMap(part));
}

/** Stands in the place of data that do not exist. */
export const empty = (name, title, ...advice) =>
  el('div', { class: 'card empty' }, icon(name), el('h2', {}, title), el('p', { class: 'quiet' }, ...advice));

/** @param {string[][]} all Each has a label and an address. @param {string} current The label of the open one. */
export function tabs(all, current) {
  const tab = ([label, href]) => el('a', { href, 'aria-current': label === current ? 'page' : null }, label);
  return el('nav', { class: 'tabs', 'aria-label': 'Parts of this view' }, ...all.map(tab));
}

/** An area that scrolls, also by keyboard. */
export const scrolling = (label, ...children) =>
  el('div', { class: 'scroll sheet', tabindex: 0, role: 'region', 'aria-label': label }, ...children);

/** @param {string} label @param {string[][]} columns Each has a name and a class. @param {any[][]} rows */
export function table(label, columns, rows) {
  const head = columns.map(([name, kind]) => el('th', { scope: 'col', class: kind }, name));
  const row = (cells) =>
    el(
      'tr',
      {},
      ...columns.map(([, kind], at) => el(at ? 'td' : 'th', { scope: at ? null : 'row', class: kind }, cells[at])),
    );
  return scrolling(label, el('table', {}, el('thead', {}, el('tr', {}, ...head)), el('tbody', {}, ...rows.map(row))));
}

/** A time as its distance from now. @param {number} micros */
export const when = (micros) => el('time', { title: moment(micros / 1000) }, ago(micros / 1000));

/** The view's search field, which `/` focuses. It calls `search` when typing pauses. */
export function searchBox(label, value, search, signal) {
  const box = textInput({ id: 'search', type: 'search', placeholder: label, 'aria-label': label, value });
  let timer;
  box.addEventListener('input', () => {
    clearTimeout(timer);
    timer = setTimeout(() => signal.aborted || search(box.value), TYPING_MS);
  });
  return box;
}

/** Hands a file to the browser. Its type keeps the browser from showing it with the console's origin. */
export function save(/** @type {string} */ name, /** @type {BlobPart} */ content) {
  const href = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  el('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
