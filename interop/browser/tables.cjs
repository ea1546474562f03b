// Opens every page of the built manual, and prints each table that is wider than the page's column of text.
//
//   node tables.cjs '{"browser": "/usr/bin/chromium", "book": "target/book/html", "width": 1280}'
//
// Exits with 1 if a table overflows, or if the book has no tables.
"use strict";
const { readdirSync } = require("node:fs");
const { resolve } = require("node:path");
const { pathToFileURL } = require("node:url");
const launch = require("./launch.cjs");

const given = JSON.parse(process.argv[2]);

// Runs in the page. The widths depend on the book's own fonts, so it waits for them.
async function measureTables() {
  await document.fonts.ready;
  return [...document.querySelectorAll("main table")].map((table) => ({
    header: [...table.rows[0].cells].map((cell) => cell.textContent).join(" | "),
    width: table.offsetWidth,
    available: table.parentElement.clientWidth,
  }));
}

async function measureBook(browser) {
  const page = await browser.newPage({ viewport: { width: given.width, height: 900 } });
  const tables = [];
  for (const file of readdirSync(given.book, { recursive: true }).filter((name) => name.endsWith(".html"))) {
    await page.goto(pathToFileURL(resolve(given.book, file)).href);
    for (const table of await page.evaluate(measureTables)) tables.push({ file, ...table });
  }
  return tables;
}

async function main() {
  const browser = await launch(given.browser);
  const tables = await measureBook(browser).finally(() => browser.close());
  const overflowing = tables.filter((table) => table.width > table.available);
  for (const { file, header, width, available } of overflowing) {
    console.log(`${file}: the table "${header}" needs ${width} px, but has ${available}`);
  }
  console.log(`${overflowing.length} of ${tables.length} tables overflow`);
  if (overflowing.length > 0 || tables.length === 0) process.exitCode = 1;
}

main();
