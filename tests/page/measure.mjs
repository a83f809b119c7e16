// Times the console's views at a cluster that fill.mjs has filled: tests/page/run --measure URL
//
// Each time runs from the change of the address until the page has drawn the expected text.

import { Tab, launch } from './browser.mjs';

const RUNS = 5;
const VIEWS = [
  ['the top folder of a million keys', 'values', '2 entries'],
  ['a folder of 500,000 values', 'values?prefix=flat/', '100 entries'],
  ['a search in it', 'values?prefix=flat/&find=49999', '10 entries'],
  ['500 folders of 1,000 values: the first ones', 'values?prefix=users/', '500/'],
  ['the same: a full page', 'values?prefix=users/', '100 entries'],
  ['one value', 'value?key=flat/250000', 'Version'],
  ['a page of 100,000 databases, with sizes', 'databases', '100 entries'],
  ['the last of them, by the beginning of its id', 'databases?find=customer-09999', 'customer-099998'],
  ['the same, by another part of its id', 'databases?find=099998', '1 entry'],
  ['the deleted ones among them', 'databases?tab=deleted', 'No deleted'],
  ['their usage', 'databases?tab=usage', 'together'],
  ['a table of a million rows', 'database?id=big', '1 to 50'],
  ['the same, sorted without an index', 'database?id=big&sort=code', '1 to 50'],
];

/** Runs inside the page. */
async function time([view, text]) {
  const begun = performance.now();
  history.pushState(null, '', `#/${view}`);
  dispatchEvent(new Event('hashchange'));
  const place = document.querySelector('#view');
  while (!place.textContent.includes(text)) {
    if (place.querySelector('.notice.bad') || begun + 60_000 < performance.now()) throw new Error(place.textContent);
    await new Promise((done) => setTimeout(done, 5));
  }
  await new Promise((done) => requestAnimationFrame(() => setTimeout(done)));
  return Math.round(performance.now() - begun);
}

const browser = await launch();
const { page } = await Tab.open(browser, new URL(process.argv[2]).origin);
console.log('| view | median, ms | slowest, ms |\n|---|---|---|');
for (const [name, ...what] of VIEWS) {
  const times = [];
  while (times.length < RUNS) times.push(await page.evaluate(time, what));
  times.sort((one, other) => one - other);
  console.log(`| ${name} | ${times[RUNS >> 1]} | ${times.at(-1)} |`);
}
await browser.close();
