// The view of one value: its facts, a preview, and what can be done with it.

import { may } from '../core/api.js';
import { el, facts } from '../ui/dom.js';
import { bytes, moment, plural } from '../ui/format.js';
import { preview } from '../ui/preview.js';
import { region } from '../ui/region.js';
import { bar, button, empty, heading, save, stack } from '../ui/widgets.js';
import { editValue } from './edit.js';
import { folderOf, folderTrail, nameOf } from './folders.js';
import { live } from './live.js';
import { removeValue } from './remove.js';
import { HELD_BYTES_MAX, contentOf, read } from './store.js';

/** @param {Record<string, string>} options @param {AbortSignal} leaving */
export function valueView({ key = '' }, leaving) {
  /** @type {import('./store.js').Value | null} */
  let value = null;
  const edit = button('Edit', () => editValue(value), { icon: 'edit', class: 'primary' });
  const actions = bar(
    may('write', key) && button('Delete', () => removeValue(value), { icon: 'remove', class: 'danger' }),
    button('Download', async () => save(nameOf(key), await contentOf(value)), { icon: 'download' }),
    may('write', key) && edit,
  );
  actions.hidden = true;
  const content = region(leaving, async (signal) => {
    value = key ? await read(key, signal) : null;
    [actions.hidden, edit.hidden] = [!value, !value?.content];
    if (!value) return empty('file', 'This key has no value', 'It was deleted, has expired, or never had one.');
    const tooLong = () =>
      empty('download', 'Too large for a preview', `The limit is ${bytes(HELD_BYTES_MAX)}. Download the value.`);
    return stack(
      factsOf(value),
      value.content ? preview(value.content, value.content_encoding ? '' : value.content_type) : tooLong(),
    );
  });
  const feed = live(key, content.reload, leaving);
  return stack(heading(folderTrail(folderOf(key), nameOf(key)), feed.toggle, actions), feed.panel, content.element);
}

/** @param {import('./store.js').Value} value */
function factsOf(value) {
  const list = el('dl', { class: 'card facts' });
  const all = [
    ['Size', bytes(value.bytes), plural(value.bytes, 'byte')],
    ['Content type', value.content_type],
    ['Encoding', value.content_encoding],
    ['Written', moment(value.timestamp / 1000)],
    ['Expires', value.expires_at ? moment(value.expires_at / 1000) : 'never'],
    ['Flags', value.flags && String(value.flags)],
    ['Version', value.version],
  ];
  facts(
    list,
    all.filter(([, text]) => text),
  );
  return list;
}
