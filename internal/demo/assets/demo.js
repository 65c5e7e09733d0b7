// The demo page: the console's drawing, six ways to break the pipeline, and a count that
// comes from reading the log back, not from the parts that were broken.
import { $, h, put, num, counted, themeButton } from "../console/assets/lib.js";
import { Log, connect } from "../console/assets/log.js";
import { Timeline } from "../console/assets/timeline.js";

const stream = document.body.dataset.stream, log = new Log(stream);
const timeline = new Timeline({ stream, base: "console/", span: 60e3, height: 110, href: g => `console/#/g/${stream}/${g}` });
let nodes = [], lines = [];

// Each fault has a button and a line that says what happens and why nothing is lost.
function faults(list) {
  if (!lines.length) {
    lines = list.map((f, i) => {
      const button = h("button", { type: "button", onclick: () => fetch(`break/${i}`, { method: "POST" }) }, f.name, h("kbd", { "aria-hidden": "true" }, i + 1));
      return h("li", {}, button, h("p", { role: "status" }, f.line));
    });
    $("#faults").append(...lines);
  }
  list.forEach((f, i) => {
    const li = lines[i];
    li.className = f.state;
    put(li.lastChild, f.line);
    if (f.state === "on") li.firstChild.setAttribute("aria-disabled", "true"); else li.firstChild.removeAttribute("aria-disabled");
  });
}
addEventListener("keydown", e => { if (!e.ctrlKey && !e.metaKey && !e.altKey) lines[e.key - 1]?.firstChild.click(); });

const rows = ["Appended", "Handled", "Archived", "Handled twice"].map(k => h("div", {}, h("dt", {}, k), h("dd"), h("dd")));
function count(c) {
  const waits = c.appended - c.handled;
  const odd = nodes.filter(n => n.state !== "follower").map(n => `${n.id} ${n.state === "leader" ? "is the leader" : n.state === "silent" ? "is down" : `is ${n.state}`}`);
  const cells = [
    [num(c.appended), "acknowledged records"],
    [num(c.handled), waits ? `by all three groups, ${num(waits)} waiting` : "by all three groups"],
    [counted(timeline.counts?.archived), `${counted(timeline.counts?.live)} not archived yet; ${odd.join(", ")}`],
    [num(c.twice), "handlers detect duplicates by ID"],
  ];
  cells.forEach(([n, note], i) => { put(rows[i].children[1], n); put(rows[i].children[2], note); });
  put($("#lost"), num(c.lost));
  $(".lost").classList.toggle("bad", c.lost > 0);
  if (c.lost) put($("#missing"), `Missing: ${c.missing.join(", ")}`);
}

$("#log").append(timeline.el);
$("#theme").append(themeButton());
$("#totals").append(...rows);
connect("console/", stream, {
  frame(f) { log.take(f); timeline.update(log.frame()); },
  nodes(n) { nodes = n ?? []; },
});
new EventSource("state").onmessage = e => { const state = JSON.parse(e.data); faults(state.faults); count(state.count); };
