// Opens the console in headless Chromium, and has the steps that all tests share.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { chromium } from 'playwright-core';

const SCREENSHOTS = join(process.env.TAKO_SOURCE, 'target/page');
const FILES = join(process.env.TAKO_SOURCE, 'cmd/gateway/src/http/page');
const WIDE = { width: 1280, height: 800 };
const PHONE = { width: 360, height: 740 };
export const PATIENCE_MS = Number(process.env.TAKO_PAGE_PATIENCE_MS ?? 60_000);
export const MARKUP = '<img src=x onerror="alert(1)">';

export const launch = () => chromium.launch({ executablePath: process.env.CHROMIUM });

/** One tab with the console. */
export class Tab {
  /** Errors of scripts, breaches of the security policy, alerts, and requests to other origins. */
  wrong = [];
  asked = [];

  static async open(browser, origin, view = '') {
    const page = await browser.newPage({ viewport: WIDE, locale: 'en-GB' });
    const tab = Object.assign(new Tab(), { page, origin });
    page.setDefaultTimeout(PATIENCE_MS);
    page.on(
      'console',
      (line) =>
        line.type() === 'error' && !line.text().startsWith('Failed to load resource') && tab.wrong.push(line.text()),
    );
    page.on('pageerror', (error) => tab.wrong.push(error.stack));
    page.on('dialog', (dialog) => tab.wrong.push(dialog.message()) && dialog.dismiss());
    page.on('request', (request) => {
      const url = new URL(request.url());
      if (url.origin === origin) tab.asked.push(url.pathname);
      else if (url.protocol !== 'data:') tab.wrong.push(url.href);
    });
    if (process.env.TAKO_PAGE_FROM_DISK) {
      await page.route(`${origin}/page/**`, (route) =>
        route.fulfill({ path: join(FILES, route.request().url().split('/page/')[1]) }),
      );
    }
    await page.goto(`${origin}/#/${view}`);
    await page.waitForSelector('h1');
    return tab;
  }

  /** Opens a view, also if it is the present one, and removes earlier messages. */
  go(view) {
    return this.page.evaluate((view) => {
      document.querySelector('#toasts').replaceChildren();
      history.pushState(null, '', `#/${view}`);
      dispatchEvent(new Event('hashchange'));
    }, view);
  }

  async sees(hasText, place = 'main') {
    try {
      await this.page.locator(place, { hasText }).first().waitFor();
    } catch {
      assert.fail(`no ${hasText} in ${place}: ${(await this.page.innerText('body')).slice(-900)} ${this.wrong}`);
    }
  }

  button = (name, place = 'main') => this.page.locator(place).getByRole('button', { name, exact: true });
  press = (name, place) => this.button(name, place).last().click();
  follow = (name) => this.page.locator('main').getByRole('link', { name, exact: true }).click();
  type = (label, text) => this.page.getByLabel(label).last().fill(text);
  texts = (selector) => this.page.locator(selector).allTextContents();

  /** Presses a button of the dialog, and waits until that has closed. */
  async confirm(name) {
    await this.press(name, 'dialog');
    await this.page.waitForSelector('dialog', { state: 'detached' });
  }

  async download(name) {
    const [file] = await Promise.all([this.page.waitForEvent('download'), this.press(name)]);
    return readFileSync(await file.path());
  }

  /** Checks the view on a dark phone and in a light, wide window. With `TAKO_SCREENSHOTS`, it saves both. */
  async look(name) {
    for (const [size, colorScheme, suffix] of [
      [PHONE, 'dark', '-phone'],
      [WIDE, 'light', ''],
    ]) {
      await this.page.setViewportSize(size);
      assert.deepEqual(await this.page.evaluate(flaws), [], name + suffix);
      if (!process.env.TAKO_SCREENSHOTS) continue;
      await this.page.emulateMedia({ colorScheme });
      await this.page.screenshot({ path: join(SCREENSHOTS, `${name}${suffix}.png`), caret: 'initial' });
    }
    assert.deepEqual(this.wrong.splice(0), []);
  }
}

/** Runs inside the page. */
function flaws() {
  const all = (selector) => [...document.querySelectorAll(selector)].filter((it) => it.checkVisibility());
  const found = [
    ...all('body *:not(.scroll *, svg *)').filter((it) => innerWidth + 1 < it.getBoundingClientRect().right),
    ...all('input, select, textarea, svg[role=img]').filter((it) => !it.ariaLabel && !it.labels?.length),
    ...all('a, button').filter((it) => !it.ariaLabel && !it.textContent),
    ...all('th:not([scope]), [onerror]'),
  ];
  const leaked = document.body.innerText.match(/undefined|NaN|\[object /g) ?? [];
  return [...found.slice(0, 3).map((it) => it.outerHTML.slice(0, 120)), ...leaked];
}
