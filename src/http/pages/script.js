// Keeps a page up to date, shows a banner when it cannot, and links the ring's arcs to its instances. The pages also
// work without this script.
"use strict";
(() => {
  const POLL_MS = 5000;
  const TIMEOUT_MS = 10000;
  const STALE_MS = 20000;
  // How long the result of a form stays on the page.
  const RESULT_MS = 15000;

  const html = document.documentElement;
  const banner = document.getElementById("stale");
  if (!banner) return;
  html.dataset.script = "";
  const find = (selector) => document.querySelector(selector);
  const all = (selector) => [...document.querySelectorAll(selector)];
  // Screen readers announce every change of a live region, so unchanged text is not written again.
  const setText = (element, text) => { if (element && element.textContent !== text) element.textContent = text; };

  // The ring: one instance is selected by pointer or keyboard, and is highlighted in the drawing and the table.
  let selected = null;
  const select = (id) => {
    selected = id;
    for (const one of all("[data-instance]")) one.toggleAttribute("data-selected", one.dataset.instance === id);
    const readout = find(".readout");
    setText(readout, find(".circle [data-selected] title")?.textContent ?? readout?.dataset.hint);
  };
  const showRow = () => {
    const row = find("tr[data-selected]");
    row?.scrollIntoView({ block: "center" });
    row?.querySelector("a")?.focus({ preventScroll: true });
  };
  const follow = ({ target }) => {
    const id = target.closest("[data-instance]")?.dataset.instance ?? null;
    if (id !== selected && (id !== null || !document.activeElement?.matches(".dial"))) select(id);
  };
  document.addEventListener("pointerover", follow);
  document.addEventListener("focusin", follow);
  document.addEventListener("keydown", (event) => {
    if (!event.target.matches(".dial") || event.altKey || event.ctrlKey || event.metaKey) return;
    const ids = all(".circle [data-instance]").map((one) => one.dataset.instance);
    const at = ids.indexOf(selected);
    const [next, previous] = [(at + 1) % ids.length, Math.max(at, 0) - 1];
    const to = { ArrowRight: next, ArrowDown: next, ArrowLeft: previous, ArrowUp: previous, Home: 0, End: -1 }[event.key];
    if (to !== undefined) select(ids.at(to) ?? null);
    else if (event.key === "Escape") select(null);
    else if (event.key === "Enter") showRow();
    else return;
    event.preventDefault();
  });

  // Browsers offer the clipboard only over HTTPS and on the loopback address.
  if (navigator.clipboard) html.dataset.copy = "";
  document.addEventListener("click", (event) => {
    const { target } = event;
    if (target.closest(".circle [data-instance]") && event.pointerType !== "touch") showRow();
    if (!target.matches(".copy")) return;
    navigator.clipboard.writeText(target.previousElementSibling.textContent.trimEnd())
      .then(() => setText(target, "Copied"), () => setText(target, "Not copied"));
  });

  // The content is not updated while the user fills in a form, confirms an action or selects text.
  const busy = () => {
    const edited = all("main input").some((field) =>
      field.type === "checkbox" ? field.checked !== field.defaultChecked : field.value !== field.defaultValue);
    return edited || document.activeElement?.closest("main form") || find(".question") || !getSelection().isCollapsed;
  };

  // Updates an element in place, which preserves the focus and the scroll positions.
  const morph = (old, fresh) => {
    if (old.isEqualNode(fresh)) return;
    const same = old.nodeName === fresh.nodeName && old instanceof Element
      && ["id", "href"].every((name) => old.getAttribute(name) === fresh.getAttribute(name));
    if (!same) return old.replaceWith(fresh);
    for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
    for (const child of before.slice(after.length)) child.remove();
    after.forEach((child, index) => (before[index] ? morph(before[index], child) : old.append(child)));
  };

  const loaded = Date.now();
  let updated = loaded;
  let title = document.title;
  // The reason why the last request failed, or null.
  let failure = null;

  const showState = () => {
    const age = Date.now() - updated;
    const stale = failure !== null || age > STALE_MS;
    const node = banner.dataset.node;
    const minutes = Math.floor(age / 60000);
    const since = `It shows the state at ${find("footer time").textContent}${minutes ? `, ${minutes} min ago` : ""}.`;
    const cause = failure?.text ?? (busy() ? "Updates are paused while you use a form or select text." : "");
    banner.hidden = !stale;
    setText(find("#stale-title"), failure?.lost ? `This page has lost its node, ${node}` : "This page is out of date");
    setText(find("#stale-text"), `${cause} ${since}`);
    document.body.toggleAttribute("data-stale", stale);
    document.title = stale ? `Out of date · ${title.replace(/^[^·]*· /, "")}` : title;
    setText(find("#live"), stale ? "· not live" : "· live");
  };

  const apply = (page) => {
    const parts = ["#ended-place", "header", "#other-nodes"];
    if (!busy()) {
      for (const details of all("details[id]")) page.getElementById(details.id)?.toggleAttribute("open", details.open);
      const readout = page.querySelector(".readout");
      if (readout) readout.textContent = find(".readout")?.textContent ?? "";
      parts.push("main", "footer time");
      updated = Date.now();
    }
    for (const part of parts) morph(find(part), page.querySelector(part));
    title = page.title;
    select(selected);
  };

  let running = false;
  const refresh = async () => {
    if (running) return;
    running = true;
    try {
      const url = new URL(location.href);
      if (Date.now() - loaded > RESULT_MS) url.searchParams.delete("done");
      const options = { headers: { accept: "text/html" }, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) };
      const response = await fetch(url, options);
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      // A proxy may send a page of its own, such as a login form.
      if (response.ok && page.getElementById("stale")) {
        failure = null;
        apply(page);
      } else {
        const text = response.ok ? "Another server responded." : `The last update failed with HTTP ${response.status}.`;
        failure = { lost: response.ok || response.status >= 500, text };
      }
    } catch {
      failure = { lost: true, text: "The node does not respond. The page keeps trying." };
    }
    running = false;
    showState();
  };

  // A burst of events causes one refresh. Polling updates the ages, and detects a node that hangs.
  let timer = null;
  const soon = () => { timer ??= setTimeout(() => { timer = null; if (!document.hidden) refresh(); }, 500); };
  // Browsers allow only six connections to a server, so a hidden tab closes its stream.
  let events = null;
  const listen = () => {
    events?.close();
    if (document.hidden) return;
    events = new EventSource(`${html.dataset.root}api/v1/events`);
    events.onmessage = soon;
    events.onerror = soon;
  };
  document.addEventListener("visibilitychange", () => { listen(); if (!document.hidden) refresh(); });
  // Hidden tabs also poll, so that their titles show the current verdict.
  setInterval(refresh, POLL_MS);
  setInterval(showState, 1000);
  listen();
  showState();
})();
