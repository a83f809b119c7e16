// Requests to the public routes of the process that served the console, with the token in use.

/** @typedef {{name?: string, scopes: string[], prefixes?: string[], database?: string}} Rights */

/** @type {{token: string | null, rights: Rights}} */
export const session = { token: null, rights: { scopes: [] } };

/** A failed request. Its status is 0 if no answer came. */
export class Problem extends Error {
  /** @param {number} status @param {string} detail */
  constructor(status, detail) {
    // The error of a query on many databases begins with `segment ID: `, which released shells rely on.
    const text = detail.replace(/^segment /, 'database ');
    super(`${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.?]$/.test(text) ? '' : '.'}`);
    this.status = status;
  }
}

/** True if the token has a scope, and covers the key if one is given. The server checks it again. */
export function may(/** @type {string} */ scope, /** @type {string} */ key = undefined) {
  const { scopes, prefixes } = session.rights;
  return scopes.includes(scope) && (key === undefined || !prefixes || prefixes.some((it) => key.startsWith(it)));
}

/**
 * Sends a request. Throws a `Problem` unless it succeeds.
 * @param {string} path
 * @param {RequestInit & {reads?: boolean}} options `reads` marks a POST that changes nothing.
 */
export async function request(path, { reads = false, ...options } = {}) {
  const headers = new Headers(options.headers);
  if (session.token) headers.set('authorization', `Bearer ${session.token}`);
  // Credentials that the browser remembers must not replace the token.
  const credentials = session.token ? 'omit' : 'same-origin';
  const answer = await fetch(path, { cache: 'no-store', credentials, ...options, headers }).catch((error) => {
    if (error.name === 'AbortError') throw error;
    const cure =
      options.method && !reads ? 'The change may have happened, so look before you repeat it' : 'Check that it runs';
    throw new Problem(0, `No answer came from ${location.host}. ${cure}`);
  });
  if (answer.ok) return answer;
  const problem = await answer.json().catch(() => null);
  const cure = answer.status === 401 && session.rights.name ? '; sign out, and enter another one' : '';
  throw new Problem(answer.status, `${problem?.detail ?? `the answer has the status ${answer.status}`}${cure}`);
}

/** @type {(...all: Parameters<typeof request>) => Promise<any>} */
export const json = async (path, options) => (await request(path, options)).json();

/** The clock of the process, in microseconds. The browser's own may be wrong. */
export const serverTime = async () => (await request('/healthz')).headers.get('x-timestamp');

/** For `catch`: gives `null` for a problem with this status. @param {number} status */
export const nullIf = (status) => (error) => {
  if (error.status !== status) throw error;
  return null;
};
