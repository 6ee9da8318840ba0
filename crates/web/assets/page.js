// Live updates, the theme switch and keyboard shortcuts. Forms and links work without it.
"use strict";

const root = document.documentElement;

// Applies only the differences, so that focus, scroll position and typed text survive.
function patch(node, fresh) {
  if (node.isEqualNode(fresh)) return;
  if (node.nodeType !== Node.ELEMENT_NODE) {
    node.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  const unmatched = [...node.childNodes];
  for (const child of [...fresh.childNodes]) {
    // An element with an id is found wherever it is. Other nodes match by position.
    const index = child.id ? unmatched.findIndex((old) => old.id === child.id) : 0;
    const old = unmatched[index];
    if (old?.nodeName === child.nodeName && old.id === child.id) {
      unmatched.splice(0, index).forEach((gone) => gone.remove());
      patch(unmatched.shift(), child);
    } else {
      node.insertBefore(child, unmatched[0] ?? null);
    }
  }
  unmatched.forEach((gone) => gone.remove());
}

async function keepCurrent(main) {
  const offline = document.getElementById("offline");
  while (Number(main.dataset.refresh) > 0) {
    await new Promise((wake) => setTimeout(wake, Number(main.dataset.refresh)));
    while (document.hidden) {
      await new Promise((wake) => addEventListener("visibilitychange", wake, { once: true }));
    }
    try {
      const response = await fetch(location.href, {
        headers: { "X-Live-Update": "1" },
        signal: AbortSignal.timeout(15000),
      });
      if (response.status === 401) return location.reload();
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      patch(main, page.getElementById("main"));
      offline.hidden = true;
    } catch {
      offline.hidden = false;
    }
  }
}

const actions = {
  back: () => history.back(),
  async copy(button) {
    await navigator.clipboard.writeText(button.previousElementSibling.textContent);
    button.textContent = "Copied";
  },
  // Selects a line of the page's editor.
  line(button) {
    const editor = document.querySelector("textarea");
    const lines = editor.value.split("\n").slice(0, Number(button.dataset.line));
    const end = lines.join("\n").length;
    editor.focus();
    editor.setSelectionRange(end - lines.at(-1).length, end);
    editor.scrollTop = (lines.length - 4) * parseFloat(getComputedStyle(editor).lineHeight);
  },
  theme() {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    root.dataset.theme = (root.dataset.theme || system) === "dark" ? "light" : "dark";
    localStorage.setItem("theme", root.dataset.theme === system ? "" : root.dataset.theme);
  },
};

addEventListener("click", (event) => {
  // A double click must not submit a form twice.
  if (event.detail > 1 && event.target.type === "submit") event.preventDefault();
  const button = event.target.closest("[data-action]");
  if (button) actions[button.dataset.action](button);
});

addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && search && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

addEventListener("DOMContentLoaded", () => keepCurrent(document.getElementById("main")));
root.dataset.theme = localStorage.getItem("theme") ?? "";
