// Dialogs. The browser's own element keeps the focus inside, and gives it back.

import { el } from './dom.js';
import { bar, button, notice, toast } from './widgets.js';

/**
 * Shows a dialog. If `act` fails, the dialog shows why and keeps what was typed.
 * @param {object} what
 * @param {string} what.title
 * @param {import('./dom.js').Child[]} what.body
 * @param {string} [what.verb] The label of the action. Without one, the dialog only informs.
 * @param {() => unknown} [what.act]
 * @param {boolean} [what.destroys] Colours the action as dangerous.
 * @param {boolean} [what.isWide]
 * @returns {Promise<boolean>} Whether the action was done.
 */
export function dialog({ title, body, verb, act, destroys, isWide }) {
  const failure = el('div');
  const cancel = button(verb ? 'Cancel' : 'Close', () => box.close());
  const submit = verb && el('button', { class: destroys ? 'primary danger' : 'primary' }, verb);
  const form = el('form', { class: 'stack' }, el('h2', {}, title), ...body, failure, bar(cancel, submit));
  const box = el('dialog', { 'aria-label': title, class: isWide ? 'wide' : null }, form);
  // Typed text outlasts Escape and Back.
  form.addEventListener('input', ({ target }) => target instanceof HTMLTextAreaElement && (box.dataset.hasText = 'yes'));
  box.addEventListener('cancel', (event) => (box.dataset.hasText || cancel.disabled) && event.preventDefault());
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    if (cancel.disabled) return;
    [cancel.disabled, submit.ariaBusy] = [true, 'true'];
    failure.replaceChildren();
    try {
      await act?.();
      box.returnValue = 'done';
      box.close();
    } catch (error) {
      if (box.open) failure.replaceChildren(notice('bad', error.message));
      else toast(error.message, { level: 'bad' });
      submit.scrollIntoView({ block: 'nearest' });
    }
    [cancel.disabled, submit.ariaBusy] = [false, null];
  });
  document.body.append(box);
  box.showModal();
  // A held Enter must not confirm a question.
  if (!form.querySelector('input, textarea')) cancel.focus();
  return new Promise((done) => {
    box.addEventListener('close', () => {
      box.remove();
      done(box.returnValue === 'done');
    });
  });
}

/** The part of a question that says how to undo the action. */
export const undoing = (...children) => el('div', { class: 'undoing' }, el('b', {}, 'To undo it: '), ...children);
