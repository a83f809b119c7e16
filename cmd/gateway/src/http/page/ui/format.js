// Numbers and times as texts for people.

/** Shown in place of an unknown value. */
export const DASH = '–';

const known = (value) => typeof value === 'number' && Number.isFinite(value);

/** A number with at most three digits and a unit: `950`, `1.2k`. */
export function count(value) {
  if (!known(value)) return DASH;
  for (const [letter, unit] of Object.entries({ G: 1e9, M: 1e6, k: 1e3 })) {
    if (unit <= value) return digits(value / unit) + letter;
  }
  return digits(value);
}

/** A number rounded to three significant digits. */
function digits(value) {
  return String(Number(value.toFixed(100 <= value ? 0 : 10 <= value ? 1 : 2)));
}

/** Seconds as `µs`, `ms`, `s`, `min`, `h`, `d`. */
export function seconds(value) {
  if (!known(value)) return DASH;
  if (value < 0) return `−${seconds(-value)}`;
  if (value === 0) return '0 s';
  if (value < 1e-3) return `${Math.round(value * 1e6)} µs`;
  if (value < 1) return `${Number((value * 1e3).toFixed(value < 1e-2 ? 1 : 0))} ms`;
  if (value < 120) return `${Number(value.toFixed(value < 10 ? 1 : 0))} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  return value < 172800 ? `${Math.round(value / 3600)} h` : `${Math.round(value / 86400)} d`;
}

/** Bytes as `KiB`, `MiB`, … */
export function bytes(value) {
  if (!known(value)) return DASH;
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let at = 0;
  while (1024 <= value && at < units.length - 1) {
    value /= 1024;
    at += 1;
  }
  return `${at === 0 ? Math.round(value) : digits(value)} ${units[at]}`;
}

/** A fraction as a percentage: 0.5 is `50 %`. */
export function share(value) {
  if (!known(value)) return DASH;
  return `${Number((value * 100).toFixed(1))} %`;
}

/** A number without rounding or a unit. */
export const whole = (value) => (known(value) ? String(value) : DASH);

/** The time of day in the browser's time zone. */
export function clock(millis) {
  return new Date(millis).toLocaleTimeString([], { hourCycle: 'h23' });
}

/** The date and time in the browser's time zone. @param {number | string} time Milliseconds, or RFC 3339. */
export function moment(time) {
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return String(time);
  return date.toLocaleString([], { dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' });
}

/** The distance of a time from now. @param {number} millis */
export function ago(millis) {
  const passed = Math.round((Date.now() - millis) / 1000);
  if (Math.abs(passed) < 5) return 'just now';
  return passed < 0 ? `in ${seconds(-passed)}` : `${seconds(passed)} ago`;
}

/** @param {number} number @param {string} one */
export const plural = (number, one, many = `${one}s`) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`;
