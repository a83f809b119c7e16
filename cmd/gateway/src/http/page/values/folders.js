// Keys as paths: a folder is a prefix that ends with a slash.

import { address } from '../core/address.js';
import { shown } from '../core/bytes.js';
import { trail } from '../ui/widgets.js';

/** @param {string} key */
export const folderOf = (key) => key.slice(0, key.lastIndexOf('/') + 1);

/** The last part of a key. @param {string} key */
export const nameOf = (key) => shown(key.slice(folderOf(key).length)) || '(no name)';

/** A title with a link to each folder of a prefix. @param {string} prefix @param {string} [name] */
export function folderTrail(prefix, name) {
  const parts = [...prefix.matchAll(/[^/]*\/|[^/]+/g)].map((part) => [
    part[0].endsWith('/') ? nameOf(part[0].slice(0, -1)) : `${shown(part[0])}…`,
    address('values', { prefix: prefix.slice(0, part.index + part[0].length) }),
  ]);
  return trail([['Values', address('values')], ...parts, ...(name ? [[name]] : [])]);
}
