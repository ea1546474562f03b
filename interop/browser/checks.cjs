// Checks that the scripts for the web pages share. Each fault is one line on standard output.
"use strict";
const { readFileSync } = require("node:fs");
const axe = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");

let wrong = 0;
const complain = (text) => { wrong += 1; console.log(`wrong: ${text}`); };

const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 360, height: 740 };

async function open(context, url, { failsToLoad = false } = {}) {
  const page = await context.newPage();
  page.on("console", (message) => {
    const expected = message.type() === "log" || (failsToLoad && message.text().startsWith("Failed to load resource"));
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

// Runs `main`, and exits with 1 if there was a fault.
const run = (main) => main().catch((error) => complain(error.stack)).finally(() => process.exit(wrong ? 1 : 0));

module.exports = { DESKTOP, PHONE, accessible, complain, fitsPhone, open, run, see };
