// One stream: the drawing, and its records below.
import { $, h, put } from "./lib.js";
import { Log } from "./log.js";
import { Timeline } from "./timeline.js";
import { recordList } from "./records.js";

// split takes "a/b/feed" apart: only the queue may contain a slash.
const split = parts => [parts.slice(0, -1).join("/"), parts.at(-1)];

export function streamScreen(parts, query) {
  const [queue, name] = split(parts), key = parts.join("/"), log = new Log(key);
  const timeline = new Timeline({ href: g => `#/g/${key}/${encodeURIComponent(g)}`, onselect: pick, span: 15 * 60e3 });
  const list = recordList(log);
  const spans = h("select", { "aria-label": "Length of the axis", onchange() { timeline.span = +this.value; } },
    [["1 min", 60], ["5 min", 300], ["15 min", 900]].map(([t, s]) => h("option", { value: s * 1e3, selected: s === 900 }, t)));
  const range = h("button", { type: "button", onclick() {
    if (timeline.picked) return timeline.select(null);
    timeline.select(timeline.end - timeline.span * .5, timeline.end - timeline.span * .35);
    $(".range button", timeline.el).focus();
  } }, "Select a range");
  function pick(from, to) {
    const iso = t => new Date(Math.round(t)).toISOString();
    history.replaceState(null, "", `#/s/${key}${from ? `?from=${iso(from)}&to=${iso(to)}` : ""}`);
    put(range, from ? "Back to now" : "Select a range");
    list.window(from && iso(from), to && iso(to));
  }
  const drawing = h("section.panel.card", {}, h("div.head", {}, h("h1", {}, h("a", { href: "#/streams" }, `${queue || "streams"} / `), name), h("span.grow"), range, spans), timeline.el);
  const empty = nothingYet(key);
  let first = true;
  return {
    title: key, stream: key, parts: [drawing, list.el, empty],
    on: { frame(f) {
      log.take(f);
      const none = !log.total && !f.redis.count;
      empty.hidden = !none; drawing.hidden = list.el.hidden = none;
      if (none) return;
      timeline.update(log.frame());
      if (first && query.has("from")) timeline.select(Date.parse(query.get("from")), Date.parse(query.get("to")));
      first = false;
      list.tick();
    } },
  };
}

function nothingYet(key) {
  return h("section.panel.empty", { hidden: true }, h("h1", {}, `${key} has no records yet`), h("p.muted", {}, "This page shows the first one as soon as it is appended."),
    h("pre", {}, `echo '{"event":"hello"}' | evtlog append ${key}`));
}
