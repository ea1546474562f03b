// Looks at the pages of a running fleet as a person would: with a real browser, in light and in dark.
//
//   node look.cjs '{"browser": "/usr/bin/chromium", "nodes": ["http://127.0.0.1:8080", …], "guided": "http://…", "large": "http://…",
//                   "ring": "ingester", "dead": "node-5", "key": "annulus/kv/flags", "pictures": "docs/pages"}'
//
// Says on standard output what it wants done ("flip"), and what is wrong, a line each. Exits 1 when something is.
"use strict";
const { readFileSync } = require("node:fs");
const { chromium } = require("playwright-core");
const axe = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");

const given = JSON.parse(process.argv[2]);
let wrong = 0;
const complain = (text) => { wrong += 1; console.log(`wrong: ${text}`); };

async function open(context, url) {
  const page = await context.newPage();
  page.on("console", (message) => { if (message.type() !== "log") complain(`${url}: console: ${message.text()}`); });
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

async function main() {
  const browser = await chromium.launch({
    executablePath: given.browser,
    args: ["--disable-quic", "--disable-background-networking", "--disable-component-update"],
  });
  const [first] = given.nodes;
  const pages = ["/", "/ring", `/ring/${given.ring}`, `/ring/${given.ring}?key=tenant-7`, `/ring/${given.ring}?forget=${given.dead}`, "/memberlist", "/store",
    `/store/${given.key}`, "/migration", "/actors", "/config", "/runtime_config", "/login"];
  for (const colorScheme of ["light", "dark"]) {
    // The check itself is a script that our policy would refuse.
    const context = await browser.newContext({ colorScheme, bypassCSP: true, viewport: { width: 1280, height: 900 } });
    for (const path of pages) {
      const page = await open(context, first + path);
      await accessible(page, `${path} (${colorScheme})`);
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
    await form.getByRole("button", { name: "Begin" }).click();
    await shown(guided, `The fleet is moving to ${stage}.`);
    for (let tries = 0; !(await guided.getByText(`The fleet is at ${stage}:`).count()); tries += 1) {
      if (tries > 120) throw new Error(`the fleet does not get to ${stage}`);
      await guided.waitForTimeout(500);
      await guided.reload();
    }
  }
  await guided.getByText("Audit log").click();
  await shown(guided, "canaries move to flipped: node-1");

  const large = await open(context, `${given.large}/ring/${given.ring}`);
  await shown(large, "1000");
  await browser.close();
}

main().catch((error) => complain(error.stack)).finally(() => process.exit(wrong ? 1 : 0));
