// Keeps a page up to date, shows a banner when it cannot, submits each form once, and links the ring's arcs to its
// instances. The pages also work without this script.
"use strict";
(() => {
  const POLL_MS = 5000;
  const TIMEOUT_MS = 10000;
  const STALE_MS = 20000;
  // How long the result of a form stays on the page.
  const RESULT_MS = 15000;
  // How long a submitted form blocks other submissions. The limit frees a page whose request was cancelled.
  const SUBMIT_MS = 10000;
  // A form that changes something, and the cause with which the node refused one.
  const CHANGE = "form[method=post]";
  const REFUSAL = "#refused";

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

  document.addEventListener("submit", (event) => {
    const form = event.target;
    if (!form.matches(CHANGE)) return;
    if (find("form[aria-busy]")) return event.preventDefault();
    form.setAttribute("aria-busy", "true");
    setTimeout(() => form.removeAttribute("aria-busy"), SUBMIT_MS);
  });
  // The second click of a double click can reach the next page, where the opposite button may be in the same place.
  document.addEventListener("click", (event) => {
    if (event.detail > 1 && event.target.closest(`${CHANGE} button`)) event.preventDefault();
  });

  const isEdited = (field) => {
    if (field.type === "checkbox") return field.checked !== field.defaultChecked;
    if (!field.options) return field.value !== field.defaultValue;
    return field.selectedIndex !== Math.max([...field.options].findIndex((option) => option.defaultSelected), 0);
  };
  const fields = (root) => [...root.querySelectorAll("input:not([type=hidden], [hidden]), select, textarea")];
  // After a refusal, the node renders the user's input as the form's default values, and marks the form.
  const isInUse = (form) =>
    form.matches("[aria-busy], [data-refused]") || form.contains(document.activeElement) || fields(form).some(isEdited);

  // An update leaves the held elements as they are. A form in use thus keeps the hidden fields that record what the
  // user saw, and the node refuses it if that has changed.
  let held = [];
  // The held elements, and the nodes with the focus or an end of the selected text. Detaching one would lose its state.
  let anchors = [];
  const hold = () =>
    [all(`main ${CHANGE}`).filter(isInUse), fields(find("main")).filter(isEdited), all(`.question, ${REFUSAL}`)].flat();
  const inside = (node, nodes) => nodes.filter((one) => node.contains(one));

  // Identifies a node among its siblings across updates. A row is named by its first cell, and a form by its buttons.
  const identity = (node) => {
    if (!(node instanceof Element)) return node.textContent;
    if (node.getAttribute("id")) return `${node.localName}#${node.getAttribute("id")}`;
    const label = { tr: ":scope > :first-child", form: "button" }[node.localName];
    const labels = label ? [...node.querySelectorAll(label)].map((one) => one.textContent) : [];
    const attributes = ["aria-labelledby", "href", "name"].map((name) => node.getAttribute(name));
    return JSON.stringify([node.localName, attributes, labels]);
  };

  // Returns the node in `fresh` that corresponds to `old`, whose preceding siblings are `earlier`.
  const counterpart = (old, earlier, fresh) => {
    const wanted = identity(old);
    const alike = (nodes) => nodes.filter((node) => node.nodeName === old.nodeName && identity(node) === wanted);
    const candidates = alike(fresh);
    const anchor = inside(old, anchors).find((node) => node !== old && node instanceof Element);
    const hasAnchor = (node) =>
      [...node.querySelectorAll(anchor.localName)].some((one) => identity(one) === identity(anchor));
    const best = anchor ? candidates.filter(hasAnchor) : [];
    return best.length === 1 ? best[0] : candidates[alike(earlier).length];
  };

  // Reduces an element that the node no longer renders to its held parts and their headings.
  const prune = (old) => {
    if (held.includes(old)) return;
    for (const child of [...old.childNodes]) {
      if (inside(child, held).length) prune(child);
      else if (!child.matches?.("h2, th")) child.remove();
    }
  };

  // Pairs the children that contain an anchor by identity, and those between them by position.
  const morphChildren = (old, fresh) => {
    const rest = [...fresh.childNodes];
    let earlier = [];
    const morphEarlier = (count, next) => {
      for (const child of earlier.slice(count)) child.remove();
      for (const [at, child] of rest.splice(0, count).entries()) {
        if (earlier[at]) morph(earlier[at], child);
        else old.insertBefore(child, next);
      }
      earlier = [];
    };
    for (const child of [...old.childNodes]) {
      const match = inside(child, anchors).length && counterpart(child, earlier, rest);
      if (match) {
        morphEarlier(rest.indexOf(match), child);
        morph(child, rest.shift());
      } else if (inside(child, held).length) prune(child);
      else earlier.push(child);
    }
    morphEarlier(rest.length, null);
  };

  // Updates a node in place, which preserves the focus and the scroll positions.
  const morph = (old, fresh) => {
    if (held.includes(old) || old.isEqualNode(fresh)) return;
    const same = old.nodeName === fresh.nodeName && old instanceof Element
      && ["id", "href", "name"].every((name) => old.getAttribute(name) === fresh.getAttribute(name));
    if (!same) return old.replaceWith(fresh);
    for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    morphChildren(old, fresh);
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
    const time = find("footer time")?.textContent;
    const since = time ? `It shows the state at ${time}${minutes ? `, ${minutes} min ago` : ""}.` : "";
    banner.hidden = !stale;
    setText(find("#stale-title"), failure?.lost ? `This page has lost its node, ${node}` : "This page is out of date");
    setText(find("#stale-text"), `${failure?.text ?? ""} ${since}`);
    document.body.toggleAttribute("data-stale", stale);
    document.title = stale ? `Out of date · ${title.replace(/^[^·]*· /, "")}` : title;
    setText(find("#live"), stale ? "· not live" : "· live");
  };

  const session = (page) => page.querySelector("footer [name=mark]")?.value ?? "";

  // Shows a page of the node, which can be an error page.
  const apply = (page) => {
    // After a logout, nothing may remain that only the session could see.
    held = page.getElementById("failure") || session(page) !== session(document) ? [] : hold();
    const { isCollapsed, anchorNode, focusNode } = getSelection();
    anchors = [...held, document.activeElement, ...(isCollapsed ? [] : [anchorNode, focusNode])];
    for (const details of all("details[id]")) page.getElementById(details.id)?.toggleAttribute("open", details.open);
    const readout = page.querySelector(".readout");
    if (readout) readout.textContent = find(".readout")?.textContent ?? "";
    for (const part of ["#ended-place", "header", "#other-nodes", "main", "footer"]) {
      const fresh = page.querySelector(part);
      if (fresh || part !== "#other-nodes") morph(find(part), fresh ?? find(part).cloneNode());
    }
    updated = Date.now();
    title = page.title;
    select(selected);
  };

  let running = false;
  let again = false;
  const refresh = async () => {
    if (running) return;
    running = true;
    again = false;
    try {
      const url = new URL(location.href);
      if (Date.now() - loaded > RESULT_MS || find(REFUSAL)) url.searchParams.delete("done");
      const options = { headers: { accept: "text/html" }, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) };
      const response = await fetch(url, options);
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      const cause = page.getElementById("failure")?.textContent;
      // A proxy may send a page of its own, such as a login form.
      if (page.getElementById("stale") || (cause && response.status < 500)) {
        failure = null;
        apply(page);
      } else if (cause) {
        failure = { lost: false, text: `The last update failed: ${cause}.` };
      } else {
        const text = response.ok ? "Another server responded." : `The last update failed with HTTP ${response.status}.`;
        failure = { lost: response.ok || response.status >= 500, text };
      }
    } catch {
      failure = { lost: true, text: "The node does not respond. The page keeps trying." };
    }
    running = false;
    showState();
    if (again) refresh();
  };
  // A request that is already running may return the state from before the change.
  const refreshAfterChange = () => { again = true; refresh(); };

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
  // Each page announces its session, so that a logout reaches hidden tabs at once, although their timers are slowed.
  const tabs = new BroadcastChannel(`annulus ${new URL(html.dataset.root, location.href)}`);
  tabs.onmessage = ({ data }) => { if (data !== session(document)) refreshAfterChange(); };
  tabs.postMessage(session(document));
  addEventListener("pageshow", ({ persisted }) => {
    if (!persisted) return;
    find("form[aria-busy]")?.removeAttribute("aria-busy");
    refreshAfterChange();
  });
  // Hidden tabs also poll, so that their titles show the current verdict.
  setInterval(refresh, POLL_MS);
  setInterval(showState, 1000);
  listen();
  showState();
})();
