// Uploads files as values. An existing value is replaced only after a question.

import { nullIf } from '../core/api.js';
import { shown } from '../core/bytes.js';
import { code } from '../ui/code.js';
import { dialog, undoing } from '../ui/dialog.js';
import { el } from '../ui/dom.js';
import { plural } from '../ui/format.js';
import { button, notice, reporting, toast } from '../ui/widgets.js';
import { read, traitsOf, write } from './store.js';
import { revertAdvice } from './undo.js';

/** No cluster takes a longer value. */
const VALUE_BYTES_MAX = 64 << 20;

/**
 * The button, and the place of the progress. Files may also be dropped onto the page.
 * @param {string} prefix @param {() => unknown} changed @param {AbortSignal} signal
 */
export function uploader(prefix, changed, signal) {
  const [picker, progress] = [el('input', { type: 'file', multiple: true }), el('div', { role: 'status' })];
  const start = (files) => reporting(() => upload(prefix, files, progress)).then(changed);
  picker.addEventListener('change', () => {
    start([...picker.files]);
    picker.value = '';
  });
  const onDrag = (/** @type {DragEvent} */ event) => {
    if (!event.dataTransfer.types.includes('Files')) return;
    event.preventDefault();
    if (event.type !== 'drop') return;
    if ([...event.dataTransfer.items].some((item) => item.webkitGetAsEntry()?.isDirectory)) {
      return toast('The console uploads only files. For a folder, use tako import.', { level: 'bad' });
    }
    // Another site can start a drag, so a drop alone writes nothing.
    const files = [...event.dataTransfer.files];
    const body = [code(files.map((file) => shown(prefix + file.name)).join('\n'))];
    dialog({ title: `Upload ${plural(files.length, 'file')}?`, body, verb: 'Upload' }).then(
      (isMeant) => isMeant && start(files),
    );
  };
  addEventListener('dragover', onDrag, { signal });
  addEventListener('drop', onDrag, { signal });
  return { button: button('Upload', () => picker.click(), { icon: 'upload' }), progress };
}

/** @param {string} prefix @param {File[]} files @param {HTMLElement} progress */
async function upload(prefix, files, progress) {
  const [taken, failures] = [[], []];
  let stored = 0;
  const store = async ({ file, traits = {}, version = null }) => {
    const key = prefix + file.name;
    progress.replaceChildren(
      notice('quiet', `Uploading ${shown(file.name)}`, el('progress', { max: files.length, value: stored })),
    );
    if (VALUE_BYTES_MAX < file.size) throw new Error('A value has at most 64 MiB. Split the file.');
    const own = { ...traits, content_encoding: undefined, ...(file.type && { content_type: file.type }) };
    if (await write(key, file, own, version).catch(nullIf(412))) return (stored += 1);
    const old = !version && (await read(key));
    if (!old) throw new Error('The value was changed meanwhile. Upload the file again.');
    taken.push({ file, traits: traitsOf(old), version: old.version });
  };
  const storeAll = async (all) => {
    for (const one of all)
      await store(one).catch((error) => failures.push(`${shown(one.file.name)}: ${error.message}`));
    progress.replaceChildren();
  };
  await storeAll(files.map((file) => ({ file })));
  const more = taken.length ? await mayReplace(taken.map(({ file }) => prefix + file.name)) : undefined;
  if (more) await storeAll(taken);
  toast(`Uploaded ${stored} of ${plural(files.length, 'file')}.`, { more });
  if (failures.length) toast('These were not uploaded:', { level: 'bad', more: code(failures.join('\n')) });
}

/** Asks the question. If the answer is yes, returns the advice on how to undo it. */
async function mayReplace(keys) {
  const advice = await revertAdvice('key', keys);
  const body = [
    el('p', {}, 'These keys exist. Their flags and expiry stay.'),
    code(keys.map(shown).join('\n')),
    undoing(advice),
  ];
  return (await dialog({ title: `Replace ${plural(keys.length, 'value')}?`, body, verb: 'Replace', destroys: true }))
    ? advice
    : undefined;
}
