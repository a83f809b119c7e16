// The tab of history: a timeline of points and marks, each of which can be browsed, branched or restored.

import { address, go, here } from '../core/address.js';
import { json, may } from '../core/api.js';
import { el } from '../ui/dom.js';
import { ago, bytes, moment } from '../ui/format.js';
import { region } from '../ui/region.js';
import { bar, button, quiet, stack } from '../ui/widgets.js';
import { branch, mark, restore } from './actions.js';
import { pathOf } from './sql.js';

const PAGE_POINTS = 50;
const CAUSES = {
  commit: 'Written',
  upload: 'Created or uploaded',
  restore: 'Restored',
  branch: 'Branched from another database',
  file: 'Read from a file',
  vacuum: 'Vacuumed',
  delete: 'Deleted',
  earlier: 'Oldest content',
};

/** @param {import('./sql.js').Target} target @param {AbortSignal} leaving */
export function historyTab({ id }, leaving) {
  const { before } = here().options;
  return region(leaving, async (signal) => {
    const history = await json(pathOf('segments', id, { history: true, limit: PAGE_POINTS, before }), { signal });
    // The first page has all marks, so that none must be searched for.
    const entries = [...(before ? [] : history.marks), ...history.points].sort(
      (one, other) => other.timestamp - one.timestamp,
    );
    const present = before ? null : history.points[0];
    const turn = (label, time, isPossible) =>
      button(label, () => go('database', { id, tab: 'history', before: time }), { disabled: !isPossible });
    return stack(
      bar(
        quiet(`Changes since ${moment(history.earliest)} are kept, and take ${bytes(history.bytes)}.`),
        timeForm(id),
        may('write', id) && present?.cause !== 'delete' && button('New mark', () => mark(id), { icon: 'add' }),
      ),
      el('ol', { class: 'card timeline' }, ...entries.map((it) => entry(id, it, it === present))),
      (before || history.next) && bar(quiet(), turn('Newest', null, before), turn('Older', history.next, history.next)),
    );
  }).element;
}

function entry(id, { name, cause, time, timestamp }, isPresent) {
  const target = { id, at: name ?? time };
  const title = name ? ['Mark ', el('code', {}, name)] : [CAUSES[cause] ?? cause];
  const actions = bar(
    may('write', id) && !isPresent && button('Restore', () => restore(target), { icon: 'history' }),
    may('write') && button('Branch', () => branch(target), { icon: 'branch' }),
    el('a', { class: 'button', href: address('database', target) }, 'Browse'),
  );
  const words = el(
    'div',
    {},
    el('b', {}, ...title),
    isPresent && el('span', { class: 'badge good' }, 'present'),
    el('time', { datetime: time, title: time }, `${moment(time)} · ${ago(timestamp / 1000)}`),
  );
  return el('li', { 'data-cause': name ? 'mark' : cause }, words, cause !== 'delete' && actions);
}

function timeForm(id) {
  const time = el('input', {
    type: 'datetime-local',
    step: 1,
    max: '9999-12-31T00:00',
    required: true,
    'aria-label': 'Time, in your time zone',
  });
  const form = el('form', { class: 'bar' }, time, el('button', {}, 'Go to time'));
  form.addEventListener('submit', (event) => {
    event.preventDefault();
    go('database', { id, at: new Date(time.value).toISOString() });
  });
  return form;
}
