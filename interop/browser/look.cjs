// Looks at the pages of a running fleet as a person would: with a real browser, in light and in dark.
//
//   node look.cjs '{"browser": "/usr/bin/chromium", "nodes": ["http://127.0.0.1:8080", …], "guided": "http://…", "large": "http://…",
//                   "ring": "ingester", "dead": "node-5", "key": "annulus/kv/flags", "pictures": "docs/pages"}'
//
// With `"incident": true` and three nodes, it watches the pages while the third node dies. It then prints "kill".
// With `"drive": {…}`, the options of a browser context, it runs the calls that tests/http/browser/driver.rs sends.
//
// Says on standard output what it wants done ("flip"), and what is wrong, a line each. Exits 1 when something is.
"use strict";
const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const launch = require("./launch.cjs");
const axe = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");

const given = JSON.parse(process.argv[2]);
let wrong = 0;
const complain = (text) => { wrong += 1; console.log(`wrong: ${text}`); };

const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 360, height: 740 };

async function open(context, url, { losesNode = false } = {}) {
  const page = await context.newPage();
  page.on("console", (message) => {
    const expected = message.type() === "log" || (losesNode && message.text().startsWith("Failed to load resource"));
    if (!expected) complain(`${url}: console: ${message.text()}`);
  });
  page.on("pageerror", (error) => complain(`${url}: ${error.message}`));
  await page.goto(url, { waitUntil: "domcontentloaded" });
  return page;
}

// Whoever cannot see the page, or uses no mouse, must get along as well.
async function accessible(page, url) {
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() => axe.run(document));
  for (const { impact, id, nodes } of violations) {
    if (impact === "serious" || impact === "critical") complain(`${url}: ${id}: ${nodes[0].html.slice(0, 200)}`);
  }
}

// Checks at phone width, with every section unfolded, that the page does not scroll sideways and breaks no word.
async function fitsPhone(page, url) {
  await page.setViewportSize(PHONE);
  const faults = await page.evaluate(() => {
    const folded = [...document.querySelectorAll("details:not([open])")];
    for (const details of folded) details.open = true;
    const { scrollWidth, clientWidth } = document.documentElement;
    const faults = scrollWidth > clientWidth ? [`the page is ${scrollWidth} px wide`] : [];
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    const range = document.createRange();
    while (texts.nextNode()) {
      for (const { 0: word, index } of texts.currentNode.data.matchAll(/[\p{L}\p{N}]+/gu)) {
        range.setStart(texts.currentNode, index);
        range.setEnd(texts.currentNode, index + word.length);
        const lines = new Set([...range.getClientRects()].map((box) => Math.round(box.top)));
        // A hash can be longer than a line.
        if (lines.size > 1 && word.length < 30) faults.push(`"${word}" is broken`);
      }
    }
    for (const details of folded) details.open = false;
    return faults;
  });
  for (const fault of faults.slice(0, 5)) complain(`${url}: on a phone, ${fault}`);
  await page.setViewportSize(DESKTOP);
}

const see = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor({ timeout: 60_000 });

// No page is reloaded here: each must notice the change by itself.
async function incident(browser) {
  const [survivor, , victim] = given.nodes;
  const views = [];
  for (const colorScheme of ["light", "dark"]) {
    const context = await browser.newContext({ colorScheme, bypassCSP: true, viewport: DESKTOP });
    const [overview, lost] = [await open(context, `${survivor}/`), await open(context, `${victim}/`, { losesNode: true })];
    for (const page of [overview, lost]) await see(page, "#verdict h2", "Healthy");
    if (await lost.locator("#stale").isVisible()) complain("a live page shows the banner");
    views.push({ colorScheme, overview, lost });
  }
  console.log("kill");
  for (const { colorScheme, overview, lost } of views) {
    await see(overview, "#verdict h2", "Degraded");
    await see(overview, "#verdict", /node-3 has been dead.*Writes work/);
    await see(overview, "#changes", `Unhealthy in ring ${given.ring}: node-3`);
    await see(overview, "#nodes tr", /node-3.*dead/);
    await see(overview, "#next pre", `annulus ring`);
    await see(lost, "#stale", "This page has lost its node, node-3");
    await see(lost, `#stale a[href="${survivor}/"]`, "node-1");
    if (/Healthy/.test(await lost.title() + await lost.locator("header").innerText())) complain("a lost page looks healthy");
    for (const [name, page] of [["dead instance", overview], ["lost node", lost]]) {
      await accessible(page, `${name} (${colorScheme})`);
      await fitsPhone(page, `${name} (${colorScheme})`);
    }
    if (given.pictures && colorScheme === "light") await overview.screenshot({ path: `${given.pictures}/overview.png`, fullPage: true });
    await lost.close();
    await overview.close();
  }

  const context = await browser.newContext({ viewport: DESKTOP });
  await context.clock.install();
  const ring = await open(context, `${survivor}/ring/${given.ring}`, { losesNode: true });
  await ring.locator(".dial").focus();
  await ring.keyboard.press("End");
  await see(ring, ".readout", /node-3 owns about \d\d(\.\d)? % of the keys and is unhealthy/);
  await see(ring, "tr[data-selected]", "node-3");
  await ring.keyboard.press("ArrowRight");
  // An update keeps the selection and the focus.
  await ring.clock.fastForward(6000);
  await ring.waitForResponse(`${survivor}/ring/${given.ring}`);
  await ring.keyboard.press("ArrowRight");
  await see(ring, ".readout", "node-2 owns");
  await ring.keyboard.press("Escape");
  const point = await ring.locator('.circle [data-instance="node-1"] path').evaluate((path) => {
    // Many arcs are thinner than a pixel, so look for a pixel whose neighbours are on this path too.
    const near = [-1, 0, 1];
    for (let length = 0; length < path.getTotalLength(); length += 2) {
      const point = path.getPointAtLength(length).matrixTransform(path.getScreenCTM());
      const [x, y] = [Math.round(point.x), Math.round(point.y)];
      if (near.every((dx) => near.every((dy) => document.elementFromPoint(x + dx, y + dy) === path))) return { x, y };
    }
    throw new Error("no arc is wide enough to point at");
  });
  await ring.mouse.move(point.x, point.y);
  await see(ring, "tr[data-selected]", "node-1");

  // A node that hangs causes no connection error.
  const held = [];
  await ring.route(`${survivor}/ring/${given.ring}`, (route) => held.push(route));
  await ring.clock.fastForward(30_000);
  await see(ring, "#stale", /out of date|lost its node/);
  await ring.unrouteAll();
  for (const route of held) await route.abort().catch(() => {});
  await ring.locator("#stale").waitFor({ state: "hidden" });
}

// Reads one call of a page's or an element's method from each line of input, and prints its result as JSON.
async function drive(browser) {
  const context = await browser.newContext({ viewport: DESKTOP, ...given.drive });
  const pages = [];
  const own = {
    open: async (url, losesNode) => pages.push(await open(context, url, { losesNode })) - 1,
    cookies: () => context.cookies(),
    inspect: (tab) => accessible(pages[tab], pages[tab].url()).then(() => fitsPhone(pages[tab], pages[tab].url())),
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const { tab, selector, method, args } = JSON.parse(line);
    const path = method.split(".");
    const name = path.pop();
    const subject = selector ? pages[tab].locator(selector).first() : pages[tab] ?? own;
    try {
      console.log(JSON.stringify(await path.reduce((part, key) => part[key], subject)[name](...args) ?? null));
    } catch (error) {
      complain(JSON.stringify([error.message, await pages[tab]?.locator("body").innerText()]));
    }
  }
}

async function main() {
  const browser = await launch(given.browser);
  if (given.incident) return incident(browser).finally(() => browser.close());
  if (given.drive) return drive(browser).finally(() => browser.close());
  const [first] = given.nodes;
  const pages = ["/", "/ring", `/ring/${given.ring}`, `/ring/${given.ring}?key=tenant-7`, `/ring/${given.ring}?forget=${given.dead}`, "/memberlist", "/store",
    `/store/${given.key}`, "/migration", "/actors", "/config", "/runtime_config", "/explain/ring_degraded", "/login"];
  for (const colorScheme of ["light", "dark"]) {
    // The check itself is a script that our policy would refuse.
    const context = await browser.newContext({ colorScheme, bypassCSP: true, viewport: { width: 1280, height: 900 } });
    for (const path of pages) {
      const page = await open(context, first + path);
      await accessible(page, `${path} (${colorScheme})`);
      await fitsPhone(page, `${path} (${colorScheme})`);
      await page.close();
    }
    await context.close();
  }

  const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
  const shown = async (page, text) => page.getByText(text).first().waitFor({ timeout: 30_000 });
  const ring = await open(context, `${first}/ring/${given.ring}`);
  await ring.getByLabel("Key", { exact: true }).fill("tenant-7");
  await ring.getByRole("button", { name: "Look up" }).click();
  await shown(ring, "belongs to");
  await ring.locator('tr[data-instance="node-4"] th').hover();
  await see(ring, ".readout", "node-4 owns");
  await ring.locator("h1").hover();
  if (given.pictures) await ring.screenshot({ path: `${given.pictures}/ring.png`, fullPage: true });
  await ring.goto(`${first}/ring/${given.ring}?forget=${given.dead}`);
  await ring.getByLabel(/^Type/).fill("1");
  await ring.getByRole("button", { name: "Forget" }).click();
  await shown(ring, `${given.dead} was forgotten.`);

  const entry = await open(context, `${first}/store/${given.key}`);
  await entry.getByRole("textbox", { name: "Entry" }).fill("from-a-browser");
  await entry.getByLabel("JSON", { exact: true }).fill("[1, 2]");
  await entry.getByRole("button", { name: "Write" }).click();
  await shown(entry, "The entry was written.");

  // Nobody reloads this one.
  const migration = await open(context, `${first}/migration`);
  const step = (name) => migration.locator(".rail [aria-current]", { hasText: name }).waitFor({ timeout: 60_000 });
  await step("Writes go to both");
  await shown(migration, "All nodes are ready");
  if (given.pictures) await migration.screenshot({ path: `${given.pictures}/migration.png`, fullPage: true });
  console.log("flip");
  await step("Reads use the new store");

  // One person leads a whole fleet there and back.
  const guided = await open(context, `${given.guided}/migration`);
  for (const stage of ["dual", "shadow", "flipped", "shadow"]) {
    const form = guided.locator("form", { has: guided.locator(`input[name="goal"][value="${stage}"]`) });
    await form.locator("[name=typed]").fill(stage);
    if (stage === "flipped") {
      await form.locator("[name=canary]").fill("node-1");
      await form.locator("[name=soak]").fill("2s");
    }
    await form.getByRole("button").click();
    await shown(guided, `The fleet is moving to ${stage}.`);
    for (let tries = 0; !(await guided.getByText(`The fleet is at ${stage}:`).count()); tries += 1) {
      if (tries > 120) throw new Error(`the fleet does not get to ${stage}`);
      await guided.waitForTimeout(500);
      await guided.reload();
    }
  }
  await fitsPhone(guided, "guided migration");
  await guided.getByText("Audit log").click();
  await shown(guided, "canaries move to flipped: node-1");

  const large = await open(context, `${given.large}/ring/${given.ring}`);
  await shown(large, "1000");
  await browser.close();
}

main().catch((error) => complain(error.stack)).finally(() => process.exit(wrong ? 1 : 0));
