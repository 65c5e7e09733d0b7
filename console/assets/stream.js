// The screen of one stream: its timeline, storage tiers and records. The URL stores the selection,
// as in #/s/cm/feed?from=…&to=…&key=…&find=…
import { $, h, put, span, day, streamLink, groupLink, MINUTE, HOUR, DAY } from "./lib.js";
import { Log } from "./log.js";
import { Timeline } from "./timeline.js";
import { recordList } from "./records.js";
import { tierPanel } from "./tiers.js";

const SPANS = { "1 min": MINUTE, "5 min": 5 * MINUTE, "15 min": 15 * MINUTE, "1 hour": HOUR, "6 hours": 6 * HOUR, "1 day": DAY, "7 days": 7 * DAY, "30 days": 30 * DAY, "1 year": 365 * DAY };

export function streamScreen(parts, query) {
  const stream = parts.join("/"), log = new Log(stream), queue = parts.slice(0, -1).join("/");
  const list = recordList(log, query, filter => history.replaceState(null, "", streamLink(stream, filter)));
  const timeline = new Timeline({ stream, href: g => groupLink(stream, g), oncounts: list.counted, onselect() { controls.update(); list.window(timeline.window); } });
  const controls = axisControls(timeline);
  const drawing = h("section.panel.card", {}, h("div.head", {}, h("h1", {}, h("a", { href: "#/streams" }, `${queue || "streams"} / `), parts.at(-1)), h("span.grow"), controls.el), timeline.el);
  return {
    title: stream, stream, parts: [drawing, tierPanel(stream), list.el],
    on: { frame(f) {
      const first = !timeline.frame, from = Date.parse(query.get("from")), to = Date.parse(query.get("to"));
      log.take(f);
      timeline.update(log.frame());
      if (first && from <= to) timeline.show(from, to); else if (first) timeline.select(null);
      list.tick();
    } },
  };
}

// axisControls move the axis to any time.
function axisControls(timeline) {
  const button = (text, onclick, label) => h("button", { type: "button", onclick, "aria-label": label }, text);
  const showUntil = end => end >= timeline.frame.now + timeline.span ? timeline.select(null) : timeline.show(end - timeline.span, end - 1);
  const other = h("option", { hidden: true });
  const spans = h("select", { "aria-label": "Time span", onchange() {
    timeline.span = +this.value;
    if (timeline.picked) showUntil(Math.min(timeline.end, timeline.frame.now)); else timeline.select(null);
  } }, Object.entries(SPANS).map(([text, value]) => h("option", { value }, text)), other);
  const date = h("input", { type: "date", min: "2024-01-01", max: "2093-01-01", "aria-label": "Go to date", onchange() {
    if (this.value && this.validity.valid) timeline.show(Date.parse(`${this.value}T00:00`), Date.parse(`${this.value}T23:59:59.999`));
  } });
  const range = button("Select a range", () => {
    if (timeline.picked) return timeline.select(null);
    timeline.select(timeline.end - timeline.span * .5, timeline.end - timeline.span * .35);
    $(".range button", timeline.el).focus();
  });
  const zoom = button("Zoom in", () => timeline.show(timeline.picked.from, timeline.picked.to));
  const later = button("›", () => showUntil(timeline.end + timeline.span), "Later");
  const el = h("div.row", { hidden: true }, range, zoom, spans, h("span.row", {}, button("‹", () => showUntil(timeline.end - timeline.span), "Earlier"), date, later));
  return { el, update() {
    const { picked } = timeline;
    el.hidden = false;
    put(range, picked ? "Back to now" : "Select a range");
    zoom.hidden = !picked || timeline.whole;
    later.disabled = !picked;
    put(other, span(timeline.span));
    spans.value = other.value = timeline.span;
    if (document.activeElement !== date) date.value = day(picked?.to ?? timeline.end);
  } };
}
