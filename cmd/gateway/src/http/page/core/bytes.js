// Converts between bytes, texts and keys.
//
// A key may be any bytes. The console holds it as a string in which each byte that is not UTF-8 is a lone
// surrogate, U+DC80 to U+DCFF. No valid text has these, so nothing is lost.

const STRAY = 0xdc00;
const CHUNK_BYTES = 8192;
const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** The text in these bytes, or `null` if they are not UTF-8. @param {Uint8Array} bytes */
export function textOf(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

/** @param {string} text */
export function fromBase64(text) {
  const binary = atob(text);
  return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let binary = '';
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
    binary += String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES));
  }
  return btoa(binary);
}

/** @param {number} byte */
export const hex = (byte) => byte.toString(16).toUpperCase().padStart(2, '0');

/** @param {Uint8Array} bytes */
function keyOfBytes(bytes) {
  let key = '';
  for (let at = 0; at < bytes.length;) {
    const length = 1 + [0xc0, 0xe0, 0xf0].filter((lead) => lead <= bytes[at]).length;
    const letter = textOf(bytes.subarray(at, at + length));
    key += letter ?? String.fromCharCode(STRAY + bytes[at]);
    at += letter === null ? 1 : length;
  }
  return key;
}

/** @param {string} key */
export function bytesOfKey(key) {
  const bytesOf = (letter) => (/[\udc80-\udcff]/u.test(letter) ? [letter.charCodeAt(0) - STRAY] : [...utf8(letter)]);
  return Uint8Array.from([...key].flatMap(bytesOf));
}

/** The key of an entry of a listing or of the feed. @param {{key?: string, key_base64?: string}} entry */
export const keyOf = (entry) => entry.key ?? keyOfBytes(fromBase64(entry.key_base64));

const spelled = (text, mark) => Array.from(bytesOfKey(text), (byte) => mark + hex(byte)).join('');

/** A key for an address. Slashes are escaped too, because browsers resolve `/../`. @param {string} key */
export const escaped = (key) => key.replace(/[^\w.~-]+/g, (text) => spelled(text, '%'));

/** Reverses `escaped`. A `%` without digits stands for itself. @param {string} text */
export function unescaped(text) {
  const bytesOf = (run) => new Uint8Array(run.match(/\w\w/g).map((digits) => parseInt(digits, 16)));
  return text.replace(/(%[\da-f]{2})+/gi, (run) => keyOfBytes(bytesOf(run)));
}

/** A key for people: invisible characters and stray bytes become `\xFF`. @param {string} key */
export const shown = (key) =>
  key.replace(/[\p{Cc}\p{Cs}\p{Bidi_Control}\u200b\ufeff]|^ +| +$/gu, (text) => spelled(text, '\\x'));

/** A key as one word of bash or zsh. @param {string} key */
export function shellWord(key) {
  if (shown(key) === key) return `'${key.replaceAll("'", "'\\''")}'`;
  return `$'${shown(key.replace(/['\\]/g, '\\$&'))}'`;
}
