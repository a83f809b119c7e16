// Reads and writes single values.
//
// Short values go through `/batch`, because it takes every key and gives the exact bytes. In a path, a browser would
// resolve the keys `.` and `..`, and it would unpack a value with a `Content-Encoding`.

import { Problem, json, nullIf, request, serverTime } from '../core/api.js';
import { bytesOfKey, escaped, fromBase64, toBase64, utf8 } from '../core/bytes.js';

/** Longest value that the console holds in memory. */
export const HELD_BYTES_MAX = 8 << 20;

/**
 * @typedef {{content_type?: string, content_encoding?: string, flags?: number, expires_at?: number, ttl?: string}} Traits
 * @typedef {Traits & {key: string, version: string, timestamp: number, bytes: number, content?: Uint8Array}} Value
 */

async function item(op, key, fields, signal) {
  const body = JSON.stringify({ op, key_base64: toBase64(bytesOfKey(key)), ...fields });
  const answer = await json('/batch', { method: 'POST', body, signal, reads: op === 'get' });
  if (300 <= answer.status)
    throw new Problem(answer.status, answer.error ?? `the answer has the status ${answer.status}`);
  return answer;
}

const hasPath = (key) => key !== '.' && key !== '..';
const pathOf = (key) => `/values/${escaped(key)}`;

/**
 * A value, or `null`. A long one comes without its content.
 * @param {string} key @param {AbortSignal} [signal] @returns {Promise<Value | null>}
 */
export async function read(key, signal) {
  // An answer to HEAD does not say why it failed; the batch does.
  const head = hasPath(key) && (await headOf(key, signal).catch(() => null));
  if (head && HELD_BYTES_MAX < head.bytes) return head;
  const found = await item('get', key, {}, signal).catch(nullIf(404));
  if (!found) return null;
  const { value, value_base64: base64, ...rest } = found;
  const content = value === undefined ? fromBase64(base64) : utf8(value);
  return { ...rest, key, content, bytes: content.length };
}

async function headOf(key, signal) {
  const answer = await request(pathOf(key), { method: 'HEAD', reads: true, signal });
  const header = (name) => answer.headers.get(name) ?? undefined;
  return {
    key,
    bytes: Number(header('content-length')),
    version: header('etag').split('"')[1],
    timestamp: Number(header('x-timestamp')),
    content_type: header('content-type'),
    content_encoding: header('content-encoding'),
    flags: Number(header('x-tako-flags') ?? 0),
    expires_at: Number(header('x-tako-ttl')?.replace('until=', '') ?? 0),
  };
}

/** @param {Value} value */
export const contentOf = async ({ key, content }) => content ?? (await request(pathOf(key))).blob();

/** The traits with which a write keeps all that a value has besides its content. @param {Value} value */
export function traitsOf({ content_type, content_encoding, flags, expires_at: expiry }) {
  const ttl = expiry ? `until=${Math.min(expiry, Number.MAX_SAFE_INTEGER)}` : 'never';
  return { content_type, content_encoding, flags, ttl };
}

/**
 * Writes a value if the key has this version, or no value for `null`. Returns the new version.
 * @param {string} key @param {Blob} content @param {Traits} traits @param {string | null} version
 */
export async function write(key, content, traits, version) {
  const expiry = /^until=(\d+)$/.exec(traits.ttl ?? '')?.[1];
  if (expiry && Number(expiry) <= Number(await serverTime())) {
    throw new Error('Not stored: the value has expired meanwhile. It needs a new time to live.');
  }
  if (content.size <= HELD_BYTES_MAX || !hasPath(key)) {
    const value_base64 = toBase64(new Uint8Array(await content.arrayBuffer()));
    const condition = version ? { if_match: version } : { if_none_match: '*' };
    return (await item('put', key, { ...traits, ...condition, value_base64 })).version;
  }
  const all = {
    'content-type': traits.content_type,
    'content-encoding': traits.content_encoding,
    'x-tako-flags': traits.flags?.toString(),
    'x-tako-ttl': traits.ttl,
    ...(version ? { 'if-match': `"${version}"` } : { 'if-none-match': '*' }),
  };
  const headers = Object.entries(all).filter(([, value]) => value);
  const answer = await request(pathOf(key), { method: 'PUT', headers, body: content });
  return answer.headers.get('etag').split('"')[1];
}

/** Deletes a value if it still has this version. @param {Value} value */
export const remove = ({ key, version }) => item('delete', key, { if_match: version });
