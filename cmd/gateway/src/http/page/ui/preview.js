// Shows stored bytes as an image, JSON, text or hexadecimal numbers.
//
// Invariant: stored content never runs. HTML is shown as its text. An image, also SVG, is an `img` with a `data:`
// address: that runs no script and loads nothing, and has no access to the console if it is opened in a tab.

import { textOf, toBase64 } from '../core/bytes.js';
import { code, hexDump, indentedJson, jsonError } from './code.js';
import { el } from './dom.js';
import { plural } from './format.js';
import { button, notice, quiet, stack } from './widgets.js';

const LETTERS_MAX = 300_000;
const HEX_BYTES_MAX = 4_096;
const SIGNATURES = { png: /^\x89PNG/, jpeg: /^\xff\xd8\xff/, gif: /^GIF8[79]a/, webp: /^RIFF....WEBP/s };

/** The text in these bytes, or `null` if they are binary. @param {Uint8Array} bytes */
export const readable = (bytes) => (bytes.includes(0) ? null : textOf(bytes));

/** @param {Uint8Array} bytes @param {string} type The media type, if one is known. */
export function preview(bytes, type = '') {
  if (!bytes.length) return el('p', { class: 'card quiet' }, 'This value is empty.');
  const [text, image] = [readable(bytes), imageType(bytes, type)];
  const isJson = text && text.length <= LETTERS_MAX && /^\s*[[{]/.test(text) && !jsonError(text);
  const forms = Object.entries({
    Image: image && (() => picture(bytes, image)),
    JSON: isJson && (() => code(...indentedJson(text))),
    Text: text && (() => stack(code(text.slice(0, LETTERS_MAX)), cut(text.length, LETTERS_MAX, 'character'))),
    Hex: () =>
      el(
        'div',
        { class: 'stack hex' },
        code(hexDump(bytes.subarray(0, HEX_BYTES_MAX))),
        cut(bytes.length, HEX_BYTES_MAX, 'byte'),
      ),
  }).filter(([, draw]) => draw);
  const place = el('div', { class: 'preview' });
  const choose = (chosen) => {
    choices.forEach((choice, at) => (choice.ariaPressed = String(at === chosen)));
    place.replaceChildren(forms[chosen][1]());
  };
  const choices = forms.map(([name], at) => button(name, () => choose(at)));
  choose(0);
  return stack(
    1 < forms.length && el('div', { class: 'choices', role: 'group', 'aria-label': 'Show as' }, ...choices),
    place,
  );
}

const cut = (length, max, unit) =>
  max < length && quiet(`These are the first ${plural(max, unit)}. A download has all.`);

function imageType(bytes, type) {
  const start = String.fromCharCode(...bytes.subarray(0, 12));
  const known = Object.keys(SIGNATURES).find((name) => SIGNATURES[name].test(start));
  return known ? `image/${known}` : /^image\/[\w.+-]+/i.exec(type)?.[0];
}

function picture(bytes, type) {
  const image = el('img', { alt: 'The stored image', src: `data:${type};base64,${toBase64(bytes)}` });
  const frame = el('div', { class: 'picture' }, image);
  image.addEventListener('error', () =>
    frame.replaceWith(notice('warn', `The browser cannot read this value as ${type}.`)),
  );
  return frame;
}
