// Small helpers that all pages use.
export const $ = (selector, root = document) => root.querySelector(selector);

// h creates an element, as in h("button.primary", {onclick}, "Save"). Strings become text nodes, so
// record contents are never parsed as HTML.
export function h(spec, props = {}, ...kids) {
  const [tag, ...classes] = spec.split(".");
  const el = document.createElement(tag || "div");
  if (classes.length) el.className = classes.join(" ");
  for (const [k, v] of Object.entries(props)) {
    if (k in el && k !== "list") el[k] = v; else if (v != null) el.setAttribute(k, v);
  }
  el.append(...kids.flat(Infinity).filter(k => k != null && k !== false));
  return el;
}

// put sets the text of el. It skips unchanged text to avoid a layout.
export function put(el, text) { if (el.textContent !== String(text)) el.textContent = text; }

export const num = n => Math.round(n).toLocaleString("en-US");
export const plural = (n, one, many = one + "s") => `${num(n)} ${Math.round(n) === 1 ? one : many}`;

export function span(ms) {
  const s = Math.max(0, ms) / 1000;
  if (s < 1) return "under 1 s";
  if (s < 90) return `${Math.floor(s)} s`;
  if (s < 5400) return `${Math.floor(s / 60)} min`;
  if (s < 48 * 3600) return `${Math.floor(s / 3600)} h`;
  return `${Math.floor(s / 86400)} days`;
}

export const MINUTE = 60e3, HOUR = 60 * MINUTE, DAY = 24 * HOUR;

// day, clock and moment format a time in the browser's time zone. moment omits today's date.
export const zone = t => -new Date(t).getTimezoneOffset() * MINUTE;
const local = t => new Date(t + zone(t)).toISOString();
export const day = t => local(t).slice(0, 10);
export const clock = (t, digits = 0) => local(t).slice(11, digits ? 20 + digits : 19);
export const moment = (t, digits) => (day(t) === day(Date.now()) ? "" : `${day(t)} `) + clock(t, digits);

// counted formats a count {n, exact} as a number, a lower bound or "unknown".
export const counted = c => c?.exact ? num(c.n) : c?.n ? `≥ ${num(c.n)}` : "unknown";

export function bytes(n) {
  const power = Math.min(4, Math.floor(Math.log2(n || 1) / 10));
  return `${+(n / 1024 ** power).toFixed(1)} ${["bytes", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const path = stream => stream.split("/").map(encodeURIComponent).join("/");
export const streamLink = (stream, query) => `#/s/${path(stream)}?${new URLSearchParams(query)}`.replace(/\?$/, "");
// keyLink links to the history of a key, unless the server truncated the key.
export const keyLink = (stream, key) => !key ? h("span.muted", {}, "no key") : key.endsWith("…") ? key : h("a", { href: streamLink(stream, { key }), title: "Show all records with this key" }, key);
export const groupLink = (stream, group) => `#/g/${path(stream)}/${encodeURIComponent(group)}`;

// renew replaces the children of el, but reuses elements with unchanged attributes so that a link
// keeps its focus. The children must have no event handlers.
export function renew(el, children) {
  while (el.childNodes.length > children.length) el.lastChild.remove();
  children.forEach((child, i) => {
    const old = el.childNodes[i];
    if (!old) el.append(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) renew(old, [...child.childNodes]);
    else old.replaceWith(child);
  });
}

export const calm = matchMedia("(prefers-reduced-motion: reduce)");

export function themeButton() {
  const root = document.documentElement, system = matchMedia("(prefers-color-scheme: dark)");
  const dark = () => (root.dataset.theme ?? (system.matches ? "dark" : "light")) === "dark";
  const name = () => { b.textContent = dark() ? "Light" : "Dark"; b.setAttribute("aria-label", `Use the ${dark() ? "light" : "dark"} theme`); };
  const b = h("button.quiet", { type: "button", onclick() {
    root.dataset.theme = dark() ? "light" : "dark";
    name();
  } });
  system.addEventListener("change", name);
  name();
  return b;
}
