// The dialogs that create and edit a value.
//
// Invariant: a save replaces only a version that the user has seen, and keeps all that the user has not changed.

import { go, refresh } from '../core/address.js';
import { nullIf } from '../core/api.js';
import { shown } from '../core/bytes.js';
import { jsonError } from '../ui/code.js';
import { dialog } from '../ui/dialog.js';
import { el } from '../ui/dom.js';
import { moment } from '../ui/format.js';
import { preview, readable } from '../ui/preview.js';
import { field, notice, quiet, stack, textInput, toast } from '../ui/widgets.js';
import { read, traitsOf, write } from './store.js';
import { putBack } from './undo.js';

/** Longest text that a browser edits without long pauses. */
const EDITED_BYTES_MAX = 1 << 20;

function controls(text, mediaType, expiry) {
  const area = el('textarea', { rows: 12, spellcheck: 'false', autocapitalize: 'off' });
  area.value = text;
  const [type, ttl] = [textInput({ value: mediaType, required: true }), textInput({ placeholder: expiry })];
  const hint = el('small', { class: 'warn', role: 'status' });
  const check = () => {
    const error = /[/+]json\b/.test(type.value) && jsonError(area.value);
    hint.textContent = error ? `This is not valid JSON: ${error}` : '';
  };
  area.addEventListener('input', check);
  type.addEventListener('input', check);
  const traits = el(
    'div',
    { class: 'halves' },
    field('Content type', type),
    field('Expires in, such as 90s, 7d or never', ttl),
  );
  const expiresIn = () => ttl.value.trim().toLowerCase() || undefined;
  return { area, type, expiresIn, content: stack(field('Value', area), hint), traits };
}

/** @param {string} prefix */
export async function createValue(prefix) {
  const name = textInput({ required: true });
  const { area, type, expiresIn, content, traits } = controls('', 'text/plain; charset=utf-8', "the cluster's default");
  const act = async () => {
    const made = write(
      prefix + name.value,
      new Blob([area.value]),
      { content_type: type.value, ttl: expiresIn() },
      null,
    );
    if (!(await made.catch(nullIf(412))))
      throw new Error('This key has a value already. Choose another key, or edit that value.');
  };
  const body = [field(prefix ? `Key, after ${shown(prefix)}` : 'Key', name), content, traits];
  if (await dialog({ title: 'New value', body, verb: 'Create', isWide: true, act }))
    go('value', { key: prefix + name.value });
}

/** @param {import('./store.js').Value} value It must have its content. */
export async function editValue(value) {
  const text = value.content_encoding || EDITED_BYTES_MAX < value.bytes ? null : readable(value.content);
  const expiry = `as it is: ${value.expires_at ? moment(value.expires_at / 1000) : 'never'}`;
  const { area, type, expiresIn, content, traits } = controls(text ?? '', value.content_type, expiry);
  // A text area turns all line ends into LF.
  const [untouched, ends] = [area.value, [...new Set(text?.match(/\r\n|\r|\n/g))]];
  const theirs = el('div');
  let seen = value;
  const act = async () => {
    const isEdited = area.value !== untouched;
    const source = isEdited ? value : (seen ?? value);
    if (!source.content) throw new Error('Not saved: this value has become too large for the console.');
    const kept = { ...traitsOf(seen ?? value), content_encoding: source.content_encoding };
    if (isEdited || type.value !== value.content_type) kept.content_type = type.value;
    kept.ttl = expiresIn() ?? kept.ttl;
    const edited = isEdited ? area.value.replaceAll('\n', ends[0] ?? '\n') : source.content;
    const version = await write(value.key, new Blob([edited]), kept, seen?.version ?? null).catch(nullIf(412));
    if (version) return toast(`Saved “${shown(value.key)}”.`, { undo: seen ? putBack(seen, version) : undefined });
    seen = await read(value.key);
    theirs.replaceChildren(
      seen?.content ? stack(el('h3', {}, 'The value is now'), preview(seen.content, seen.content_type)) : '',
    );
    throw new Error(
      `Not saved: this value was ${seen ? 'changed' : 'deleted'} meanwhile. Save again to store yours all the same.`,
    );
  };
  const body = [
    text === null
      ? quiet('Only plain text of up to 1 MiB can be edited here. To replace the content, upload a file of this name.')
      : content,
    1 < ends.length &&
      notice('warn', 'This text has several kinds of line ends. If you change it, all become like the first.'),
    traits,
    theirs,
    quiet('Saving replaces the value. To undo it, press Undo in the message that follows.'),
  ];
  const isSaved = await dialog({ title: `Edit ${shown(value.key)}`, body, verb: 'Save', isWide: true, act });
  if (isSaved || seen !== value) refresh();
}
