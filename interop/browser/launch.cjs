// Starts Chromium without its own connections to the network.
"use strict";
const { chromium } = require("playwright-core");

module.exports = (executablePath) =>
  chromium.launch({
    executablePath,
    args: ["--disable-quic", "--disable-background-networking", "--disable-component-update"],
  });
