// Asks for a token if the process needs one, and learns its rights.

import { json, session } from './core/api.js';
import { byId, el, setText } from './ui/dom.js';
import { button, field, heading, notice } from './ui/widgets.js';

const KEPT = 'tako-token';

/** Resolves once `session` has rights. */
export async function signIn() {
  try {
    await enter(storage()?.getItem(KEPT) ?? null);
  } catch (error) {
    await (error.status === 401 ? askForToken() : offerReload(error));
  }
  if (!session.rights.name) return;
  setText(byId('account'), session.rights.name);
  byId('account').after(button('Sign out', signOut));
}

/** Browsers that block cookies refuse the storage too. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return null;
  }
}

async function enter(token) {
  session.token = token;
  session.rights = await json('/token');
}

function signOut() {
  storage()?.removeItem(KEPT);
  location.replace('/');
}

/** Never resolves, because the page begins anew. */
function offerReload(error) {
  byId('view').replaceChildren(
    heading('Tako'),
    notice(
      'bad',
      error.message,
      button('Try again', () => location.reload()),
    ),
  );
  return new Promise(() => {});
}

function askForToken() {
  const token = el('input', { type: 'password', autocomplete: 'off', required: true });
  const keep = el('input', { type: 'checkbox' });
  const refusal = el('div');
  const form = el(
    'form',
    { class: 'card sign-in stack' },
    el('h1', {}, 'Sign in'),
    el(
      'p',
      { class: 'quiet' },
      'This cluster needs a token. An operator makes one with ',
      el('code', {}, 'tako token'),
      '.',
    ),
    field('Token', token),
    storage() && el('label', {}, keep, ' Stay signed in until this tab closes'),
    refusal,
    el('button', { class: 'primary' }, 'Sign in'),
  );
  byId('view').replaceChildren(form);
  token.focus();
  return new Promise((done) => {
    form.addEventListener('submit', async (event) => {
      event.preventDefault();
      const text = token.value.trim().replace(/^Bearer\s+/i, '');
      try {
        if (!/^[ -~]+$/.test(text)) throw new Error('This is no token. Copy it again, without quotes.');
        await enter(text);
        if (keep.checked) storage().setItem(KEPT, text);
        done();
      } catch (error) {
        refusal.replaceChildren(notice('bad', error.message));
        token.select();
      }
    });
  });
}
