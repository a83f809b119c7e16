// The card of backups. Each listing is a request to the object store, so it is not polled.

import { json } from '../core/api.js';
import { code } from '../ui/code.js';
import { el } from '../ui/dom.js';
import { ago, moment, plural, seconds } from '../ui/format.js';
import { region } from '../ui/region.js';
import { notice, quiet, stack, table } from '../ui/widgets.js';

const SHOWN_MAX = 5;

/** @param {AbortSignal} leaving */
export const backupsList = (leaving) =>
  region(leaving, async (signal) => draw(await json('/backups', { signal }))).element;

function draw({ backups: all, rules }) {
  const backups = all.filter((it) => !it.error);
  const damaged = all.filter((it) => it.error).map((it) => it.name);
  const damage = damaged.length > 0 && notice('warn', `These backups are damaged: ${damaged.join(', ')}.`);
  const schedule = rules.map((rule) => `every ${seconds(rule.every_seconds)}, keeping ${rule.keep}`).join('; ');
  const plan = schedule ? `Schedule: ${schedule}.` : 'None are scheduled; the setting backups does that.';
  if (!backups.length) {
    const advice = `There is no ${damage ? 'other backup' : 'backup yet'}. To make one:`;
    return stack(damage, el('p', {}, advice), code('tako ctl backup create NAME'), quiet(plan));
  }
  const age = (Date.now() - Date.parse(backups[0].time)) / 1000;
  const isLate = rules.some((rule) => 2 * rule.every_seconds + 60 < age);
  const rows = backups.slice(0, SHOWN_MAX).map(({ name, time }) => [name, moment(time), ago(Date.parse(time))]);
  return stack(
    damage,
    isLate && notice('warn', 'A scheduled backup is overdue. Check the coordinator with tako ctl status.'),
    table(
      'Newest backups',
      [
        ['Name', 'name'],
        ['Made', 'minor'],
        ['Age', 'number'],
      ],
      rows,
    ),
    quiet(`${plural(all.length, 'backup')} in all. ${plan}`),
  );
}
