// Types and clicks in the pages of running nodes. tests/http/browser/visits.rs starts the nodes for each visit.
//
//   node visits.cjs '{"browser": "/usr/bin/chromium", "visit": "focus", "nodes": ["http://127.0.0.1:8080", …],
//                     "ring": "ingester", "prefix": "annulus/kv/", "token": "…"}'
//
// Prints "act" when the test is to change the fleet, and each fault. Exits with 1 after a fault.
"use strict";
const assert = require("node:assert/strict");
const { DESKTOP, PHONE, accessible, fitsPhone, open, run, see } = require("./checks.cjs");
const launch = require("./launch.cjs");

const given = JSON.parse(process.argv[2]);
const [first, second] = given.nodes;
const ringUrl = `${first}/ring/${given.ring}`;
const keyUrl = (node, key) => `${node}/store/${given.prefix}${key}`;
// For pages that get an error status on purpose.
const REFUSED = { failsToLoad: true };

// Changes a key as another user would.
async function change(context, method, key, data) {
  const url = `${first}/api/v1/kv/${encodeURIComponent(given.prefix + key)}`;
  const response = await context.request.fetch(url, { method, data, headers: { authorization: `Bearer ${given.token}` } });
  assert.ok(response.ok(), await response.text());
}

const click = (page, name) => page.getByRole("button", { name, exact: true }).first().click();
const field = (page, name) => page.locator(`main [name=${name}]`).first();
const hasFocus = (locator) => locator.evaluate((element) => element === document.activeElement);

async function logIn(page, token = given.token) {
  await page.getByLabel("Token").fill(token);
  await click(page, "Log in");
}

// Waits until the page has applied an update, and checks that it is live.
async function updated(page) {
  await see(page, "#live", "live");
  const before = await page.locator("footer time").textContent();
  await page.locator("footer time", { hasNotText: before }).waitFor();
  await page.locator("#stale").waitFor({ state: "hidden" });
  assert.equal(await page.locator("#live").textContent(), "· live");
}

async function assertInView(page, locator) {
  await locator.waitFor();
  await page.waitForLoadState();
  const { y, height } = await locator.boundingBox();
  assert.ok(y >= 0 && y + height <= page.viewportSize().height, `${await locator.textContent()} is at ${y}`);
}

const visits = {
  async sessions(context) {
    await change(context, "PUT", "flags", { colour: "zebra" });
    await context.clock.install();
    const page = await open(context, keyUrl(first, "flags"), REFUSED);
    await page.getByRole("link", { name: "Log in" }).click();
    await page.getByLabel("Token").pressSequentially("wro");
    await page.clock.fastForward(30_000);
    await updated(page);
    await page.keyboard.type("ng");
    assert.equal(await page.getByLabel("Token").inputValue(), "wrong");
    await page.keyboard.press("Enter");
    await see(page, "#refused", "the admin token is incorrect");
    await updated(page);
    await see(page, "#refused", "the admin token is incorrect");
    await logIn(page);
    await see(page, "#value", "zebra");
    assert.equal(page.url(), keyUrl(first, "flags"));
    const [cookie] = await context.cookies();

    // The second node has the same host and another port.
    const other = await open(context, `${second}/ring/${given.ring}?key=a`);
    await other.getByRole("link", { name: "log in" }).click();
    await logIn(other);
    await see(other, "main", "belongs to");
    const tab = await open(context, `${first}/`);
    await field(page, "entry").fill("half typed");
    // With the timers stopped, only the other tab's message can cause the update.
    await context.clock.pauseAt(await page.evaluate(() => Date.now() + 1000));
    await click(tab, "log out");
    await see(page, "main a", "Log in");
    await context.clock.resume();
    assert.doesNotMatch(await page.content(), /zebra|name="mark"/);
    const headers = { cookie: `${cookie.name}=${cookie.value}` };
    assert.equal((await fetch(`${first}/api/v1/kv/${given.prefix}flags`, { headers })).status, 401);
    await other.goto(keyUrl(second, "flags"));
    await see(other, "#value", "zebra");

    await tab.getByRole("link", { name: "log in" }).click();
    await logIn(tab);
    await see(page, "#value", "zebra");
    await updated(page);
  },

  // Uses every page of a node that is served over HTTPS or under a prefix.
  async mounted(context) {
    context.on("request", (request) => {
      assert.ok(given.nodes.some((node) => request.url().startsWith(node)), `${request.url()} is outside the mount`);
    });
    await change(context, "PUT", "x/../plain", { colour: "zebra" });
    const wanted = `${first}/store/${encodeURIComponent(`${given.prefix}x/../plain`)}`;
    const page = await open(context, wanted, REFUSED);
    await page.getByRole("link", { name: "Log in" }).click();
    await logIn(page);
    await see(page, "#value", "zebra");
    assert.equal(page.url(), wanted);
    const [{ secure, path }] = await context.cookies();
    assert.deepEqual([secure, path], [first.startsWith("https:"), new URL(first).pathname]);
    await field(page, "entry").fill("size");
    await field(page, "value").fill("7");
    await click(page, "Write");
    await see(page, ".done", "The entry was written.");
    await change(context, "PUT", "x/../plain", { colour: "okapi" });
    await see(page, "#value", "okapi");

    // This tab accepts no failed request, so it also checks the assets and the stream of events.
    const tour = await open(context, first);
    await see(tour, "#verdict h2", "Healthy");
    for (const name of await tour.locator("nav a").allTextContents()) {
      await tour.locator("nav a", { hasText: name }).click();
      await see(tour, "nav [aria-current]", name);
      await see(tour, "#live", /^· live$/);
    }
    await tour.goto(`${second}/login`);
    await logIn(tour);
    await click(tour, "log out");
    await see(tour, "footer a", "log in");
    await page.reload();
    await see(page, "#value", "okapi");
    await click(page, "log out");
    await see(page, "footer a", "log in");
    assert.deepEqual(await context.cookies(), []);
  },

  async focus(context) {
    const pages = [];
    for (const url of [ringUrl, ringUrl, `${ringUrl}?forget=node-2`, ringUrl, ringUrl]) {
      pages.push(await open(context, url));
      await see(pages.at(-1), "#verdict h2", "Healthy");
    }
    const [empty, typed, question, link, selection] = pages;
    await field(empty, "key").click();
    await field(typed, "hash").fill("12");
    await field(typed, "op").selectOption("read");
    await field(typed, "only").check();
    await field(typed, "q").pressSequentially("noe");
    await typed.keyboard.press("ArrowLeft");
    await field(question, "typed").fill("1");
    // The dead instance moves to the top of the table, past this row.
    const forget = link.locator('tr[data-instance="node-2"] a');
    await forget.focus();
    await selection.locator("#lookup").selectText();

    console.log("act");
    for (const page of pages) {
      await see(page, "#verdict h2", "Degraded");
      await see(page, "header .health", "Degraded");
      await see(page, "#instances tbody tr:first-child", /node-3.*unhealthy/);
      await see(page, "#instances form", "forget 1 unhealthy instance");
      assert.equal(await page.locator("#instances tbody tr").count(), 3);
    }
    assert.ok(await hasFocus(field(empty, "key")) && await hasFocus(field(question, "typed")) && await hasFocus(forget));
    await typed.keyboard.type("d");
    const values = await Promise.all(["hash", "op", "q"].map((name) => field(typed, name).inputValue()));
    assert.deepEqual([...values, await field(typed, "only").isChecked()], ["12", "read", "node", true]);
    assert.equal(await field(question, "typed").inputValue(), "1");
    assert.equal(await selection.evaluate(() => getSelection().toString()), "Key lookup");
  },

  async names(context) {
    const spellings = ["山田\u3000太郎", "می\u200cخواهم", "👩\u200d💻"];
    const keys = ["plain", "x/../plain", "x/./plain", "x/..", "x//plain", "x/%2e%2e/plain", "x\\..\\plain", "a?b#c", ...spellings];
    for (const key of keys) await change(context, "PUT", key, { [key]: key, disguised: "a\u202eb\u200d" });
    const page = await open(context, first);
    for (const key of keys) {
      const name = given.prefix + key;
      await page.goto(`${first}/store?prefix=${encodeURIComponent(name)}`);
      await page.locator(".rows a[href*='store/']").first().click();
      await page.locator("#value").waitFor();
      assert.equal(await page.locator("h1").textContent(), name);
      const text = await page.locator("#value pre").textContent();
      assert.ok(text.includes(`"value": ${JSON.stringify(key)}`) && text.includes(String.raw`"a\u202eb\u200d"`), text);
      const download = await page.locator("a[download]").evaluate(async ({ href }) => (await fetch(href)).json());
      assert.deepEqual([download.key, download.value], [name, JSON.parse(text)]);
    }
  },

  async deletion(context) {
    await change(context, "PUT", "flags", { colour: "zebra" });
    const [reader, writer] = [await open(context, keyUrl(first, "flags"), REFUSED), await open(context, keyUrl(first, "flags"), REFUSED)];
    await field(writer, "entry").fill("half typed");
    await change(context, "DELETE", "flags");
    for (const page of [reader, writer]) {
      await see(page, "main", "This key was deleted");
      assert.doesNotMatch(await page.content(), /zebra/);
      assert.ok(await page.locator("#stale").isHidden());
      await see(page, "header .health", "Healthy");
    }
    assert.equal(await reader.locator("main form").count(), 0);
    await change(context, "PUT", "flags", { colour: "okapi" });
    for (const page of [reader, writer]) {
      await see(page, "#value", "okapi");
      assert.deepEqual(await page.locator("main h2").allTextContents(), ["Value", "Change an entry"]);
    }
    assert.ok(await hasFocus(field(writer, "entry")) && await field(writer, "entry").inputValue() === "half typed");
  },

  async forms(context) {
    await change(context, "PUT", "flags", { colour: "zebra" });
    const page = await open(context, keyUrl(first, "flags"), REFUSED);
    // An unused form follows the key, and a form with input keeps the version that it showed.
    await change(context, "PUT", "flags", { colour: "okapi" });
    await see(page, "#value", "okapi");
    const version = await field(page, "version").inputValue();
    assert.equal(version, await page.locator("#value dd").first().textContent());
    await field(page, "entry").fill("colour");
    await field(page, "value").fill('"tapir"');
    await page.locator("h1").click();
    await change(context, "PUT", "flags", { colour: "lemur" });
    await see(page, "#value", "lemur");
    assert.equal(await field(page, "version").inputValue(), version);

    await click(page, "Write");
    const cause = await page.locator("#refused").textContent();
    await page.locator("h1").click();
    await updated(page);
    assert.equal(await page.locator("#refused").textContent(), cause);
    assert.equal(await page.locator("main form").count(), 1);
    assert.deepEqual([await field(page, "entry").inputValue(), await field(page, "value").inputValue()], ["colour", '"tapir"']);

    // Both submissions happen before the response arrives.
    let posts = 0;
    await page.route("**/store/**", async (route) => {
      if (route.request().method() === "POST") posts += 1;
      await route.continue();
    });
    const cancelled = await page.locator("main form").evaluate((form) => {
      const cancelled = [];
      addEventListener("submit", (event) => cancelled.push(event.defaultPrevented));
      form.requestSubmit();
      form.requestSubmit();
      return cancelled;
    });
    assert.deepEqual(cancelled, [false, true]);
    await see(page, ".done", "The entry was written.");
    await field(page, "entry").fill("size");
    await field(page, "value").fill("7");
    await page.getByRole("button", { name: "Write" }).dblclick({ delay: 30 });
    await see(page, "#value", "size");
    await see(page, ".done", "The entry was written.");
    assert.equal(posts, 2);
  },

  async phone(context) {
    const page = await open(context, ringUrl);
    await page.setViewportSize(PHONE);
    await field(page, "key").fill("tenant-7");
    await click(page, "Look up");
    await assertInView(page, page.getByText("belongs to"));
    await updated(page);
    await assertInView(page, page.getByText("belongs to"));
    await field(page, "q").fill("node-2");
    await click(page, "Filter");
    await see(page, "#instances form", "1 of 3");
    await assertInView(page, page.locator("#instances tbody th"));
    await page.getByRole("link", { name: "Zone" }).click();
    await see(page, "th[aria-sort]", "Zone");
    await assertInView(page, page.locator("#instances tbody th"));
  },

  async shards(context, browser) {
    for (const colorScheme of ["light", "dark"]) {
      const checked = await browser.newContext({ colorScheme, bypassCSP: true, viewport: DESKTOP });
      const page = await open(checked, `${first}/shards?table=jobs`);
      await accessible(page, `/shards (${colorScheme})`);
      await fitsPhone(page, `/shards (${colorScheme})`);
      await checked.close();
    }
    const watcher = await open(context, `${second}/shards`);
    const page = await open(context, `${first}/`);
    await page.setViewportSize(PHONE);
    await page.locator("#shard-tables a", { hasText: "mail" }).click();
    await page.getByRole("link", { name: "512–599" }).click();
    await assertInView(page, page.locator("#shards-0 tbody th", { hasText: /^512$/ }));
    assert.equal(await page.locator("#shards-0 tbody tr").count(), 88);

    await click(page, "drain");
    await assertInView(page, page.locator(".done"));
    await see(watcher, "#table-1", "runs 600 shards");
    await see(page, "#table-1", "drained");
    assert.doesNotMatch(await watcher.locator("#table-0").textContent(), /runs 12 shards/);
    // The second click of a double click must not undo the drain.
    await page.getByRole("button", { name: "resume" }).hover();
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    await updated(page);
    await see(page, "#table-1", "drained");
    await click(page, "resume");
    await see(watcher, "#table-1", /runs [1-5]\d\d shards/);
  },
};

run(async () => {
  const browser = await launch(given.browser);
  // The test's own authority signs the certificate for HTTPS.
  const context = await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true });
  await visits[given.visit](context, browser).finally(() => browser.close());
});
