// Tests the console with limited tokens, beside another site, and at a sleeping cluster.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, before, test } from 'node:test';

import { Tab, launch } from './browser.mjs';
import { Cluster, eventually } from './cluster.mjs';

const TOKENS = {
  root: 'root --scope admin --file tokens.yaml',
  shop: 'shop --scope read --scope write --prefix shop/ --file tokens.yaml',
  reader: 'reader --scope read --file tokens.yaml',
  eye: 'eye --scope monitor --file tokens.yaml',
  issuer: 'app --new-key app.pem --prefix shop/ --file issuers.yaml',
  signed: 'app --key app.pem --database shop/1 --scope read',
};

let browser, cluster, tab;

before(async () => {
  const settings = 'history: off\nsegment_history: off';
  cluster = await Cluster.start({ nodes: 1, tokens: TOKENS, settings });
  browser = await launch();
  await cluster.send('PUT', '/values/shop/a', 'milk');
  await cluster.send('POST', '/sql/shop/1', "CREATE TABLE t AS SELECT 'eggs' AS x");
  tab = await Tab.open(browser, cluster.http.p1);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

async function signIn(name, view) {
  await tab.page.evaluate((view) => history.replaceState(null, '', `#/${view}`), view);
  await tab.page.reload();
  await tab.type('Token', ` ${cluster.tokens[name]} `);
  await tab.press('Sign in');
  await tab.sees('Sign out', 'header');
}

test('a token is kept only on request, and until signing out', async () => {
  await tab.type('Token', 'wrong');
  await tab.press('Sign in');
  await tab.sees('not known');
  await tab.look('sign-in');
  await tab.type('Token', cluster.tokens.root);
  await tab.page.getByLabel('Stay signed in').check();
  await tab.press('Sign in');
  await tab.sees('Overview', 'h1');
  await tab.page.reload();
  await tab.press('Sign out', 'header');
  await tab.sees('Sign in', 'h1');
  await signIn('root', '');
  assert.deepEqual(await tab.page.evaluate(() => [sessionStorage.length, localStorage.length, document.cookie]), [
    0,
    0,
    '',
  ]);
});

test('without history, no question promises to undo by it', async () => {
  await signIn('root', '');
  await tab.sees('History of valuesOff');
  await tab.go('values?prefix=shop/');
  await tab.press('Delete folder');
  await tab.sees('keeps no history', 'dialog');
  await tab.go('database?id=shop/1&tab=history');
  await tab.press('Delete');
  await tab.sees('cannot be undone', 'dialog');
  await tab.look('history-off');
});

test('a token with a prefix begins there', async () => {
  await signIn('shop', '');
  await tab.look('values-limited');
  for (const name of ['shop/', 'a']) await tab.follow(name);
  await tab.sees('milk');
  await tab.go('value?key=other');
  await tab.sees('for other keys');
  await tab.go('databases');
  for (const name of ['shop/', 'shop/1']) await tab.follow(name);
  await tab.sees('eggs');
  await tab.go('nodes');
  await tab.sees('scope monitor');
});

test('a reader is offered no change, a signed token its database, and a monitor no data', async () => {
  await signIn('reader', 'value?key=shop/a');
  await tab.sees('milk');
  assert.deepEqual(await tab.texts('.heading button'), ['Live', 'Download']);
  await tab.go('database?id=shop/1&tab=sql&sql=DROP%20TABLE%20t');
  await tab.press('Run');
  await tab.sees('may only read');
  await signIn('signed', '');
  await tab.follow('shop/1');
  await tab.sees('eggs');
  await signIn('eye', '');
  await tab.sees('of the whole cluster: 2 processes');
  await tab.sees('no backup yet');
  await tab.go('values');
  await tab.sees('scope read');
  await tab.look('not-allowed');
});

test('a cluster without nodes and tokens', async (t) => {
  const sleeping = await Cluster.start({ nodes: 0 });
  t.after(() => sleeping.stop());
  const url = sleeping.http.p1;

  await t.test('is not woken by polls', async () => {
    const own = await Tab.open(browser, url);
    await own.sees('The cluster is asleep');
    await eventually('a second poll', () => 1 < own.asked.filter((it) => it === '/traffic').length);
    await own.look('overview-asleep');
    await own.go('nodes');
    await own.sees('Requests', '#tiles');
    await own.look('nodes-asleep');
    const metrics = await (await sleeping.send('GET', '/metrics')).text();
    const counts = metrics.match(/(?<=^tako_(held_requests_total|request_seconds_count\S*) )\d+/gm);
    assert.deepEqual(new Set(counts), new Set(['0']));
  });

  await t.test('lets no other site frame the console, or write', async () => {
    const html = `<iframe src="${url}/"></iframe><form method="post" action="${url}/batch"><button>Send</button></form>`;
    const site = createServer((_, answer) => answer.setHeader('content-type', 'text/html').end(html));
    await once(site.listen(0, '127.0.0.1').unref(), 'listening');
    const page = await browser.newPage();
    const [framed] = await Promise.all([
      page.waitForEvent('requestfailed'),
      page.goto(`http://127.0.0.1:${site.address().port}/`),
    ]);
    assert.match(framed.failure().errorText, /BLOCKED_BY_RESPONSE/);
    const [answer] = await Promise.all([page.waitForResponse(`${url}/batch`), page.click('button')]);
    assert.equal(answer.status(), 403);
  });
});
