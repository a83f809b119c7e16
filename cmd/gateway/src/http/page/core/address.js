// The address of a view, as in `#/values?prefix=cart/`. It lies after the `#`, because all paths belong to the API.

import { escaped, unescaped } from './bytes.js';

/** @typedef {Record<string, string | number | boolean | null | undefined>} Options */

/** The part from the `?` on. `true` gives only the name; empty options are left out. @param {Options} options */
export function query(options) {
  const pair = ([name, value]) => (value === true ? name : `${name}=${escaped(String(value)).replaceAll('%2F', '/')}`);
  const pairs = Object.entries(options)
    .filter(([, value]) => value)
    .map(pair);
  return pairs.length ? `?${pairs.join('&')}` : '';
}

/** @param {string} path @param {Options} options */
export const address = (path, options = {}) => `#/${path}${query(options)}`;

/** @returns {{path: string, options: Record<string, string>}} */
export function here() {
  const [, path, rest] = /^#?\/?([^?]*?)\/?(?:\?(.*))?$/.exec(location.hash);
  const pairs = [...(rest ?? '').matchAll(/([^&=]+)(?:=([^&]*))?/g)];
  return { path, options: Object.fromEntries(pairs.map(([, name, value]) => [name, unescaped(value ?? 'on')])) };
}

/** Opens a view, or shows the present one anew. @param {string} path @param {Options} options */
export function go(path, options = {}) {
  if (location.hash === address(path, options)) refresh();
  else location.hash = address(path, options);
}

export const refresh = () => dispatchEvent(new Event('hashchange'));

/** Sets the address, without showing its view. @param {string} path @param {Options} options */
export const replace = (path, options = {}) => history.replaceState(null, '', address(path, options));

/** Notes a view's own change in the address. @param {Options} changes */
export function note(changes, { isStep = false } = {}) {
  const { path, options } = here();
  history[isStep ? 'pushState' : 'replaceState'](null, '', address(path, { ...options, ...changes }));
}
