// Deletes a value or a folder, after a question.

import { go, query } from '../core/address.js';
import { json, nullIf } from '../core/api.js';
import { shown } from '../core/bytes.js';
import { dialog, undoing } from '../ui/dialog.js';
import { el } from '../ui/dom.js';
import { plural } from '../ui/format.js';
import { field, textInput, toast } from '../ui/widgets.js';
import { folderOf } from './folders.js';
import { remove } from './store.js';
import { putBack, revertAdvice } from './undo.js';

const COUNTED_MAX = 1_000;

/** @param {import('./store.js').Value} value */
export async function removeValue(value) {
  const [undo, advice] = [putBack(value, null), await revertAdvice('key', [value.key])];
  const act = async () => {
    if (!(await remove(value).catch(nullIf(412)))) {
      throw new Error('Someone has changed this value since you opened it, so it was not deleted. Open it again.');
    }
    toast(`Deleted “${shown(value.key)}”.`, undo ? { undo } : { more: advice });
  };
  const body = [el('code', {}, shown(value.key)), undoing(undo && 'press Undo in the message that follows.', advice)];
  if (await dialog({ title: 'Delete this value?', body, verb: 'Delete', destroys: true, act })) {
    go('values', { prefix: folderOf(value.key) });
  }
}

/** @param {string} prefix */
export async function removeFolder(prefix) {
  const { values, cursor } = await json(`/values/${query({ prefix, limit: COUNTED_MAX })}`);
  const word = textInput({ required: true });
  // A failed attempt may have deleted some values, so the time of the first one counts.
  let more;
  const act = async () => {
    if (word.value.trim().toLowerCase() !== 'delete') throw new Error('Nothing was deleted. Type the word delete.');
    more ??= await revertAdvice('prefix', [prefix]);
    const { deleted } = await json(`/values/${query({ prefix })}`, { method: 'DELETE' });
    toast(`Deleted ${plural(deleted, 'value')}.`, { more });
  };
  const body = [
    el(
      'p',
      {},
      'This deletes every key that begins with ',
      el('code', {}, shown(prefix)),
      ', also in the folders below.',
    ),
    undoing(await revertAdvice('prefix', [prefix])),
    field('Type “delete” to confirm', word),
  ];
  word.autofocus = true;
  const title = `Delete ${cursor ? 'more than ' : ''}${plural(values.length, 'value')}?`;
  if (await dialog({ title, body, verb: 'Delete all', destroys: true, act }))
    go('values', { prefix: folderOf(prefix.slice(0, -1)) });
}
