// The list of a group's unacknowledged records, with buttons to retry or dead-letter them.
import { h, put, num, plural, span, keyLink } from "./lib.js";
import { act, mayChange, poll } from "./log.js";
import { table } from "./table.js";

const ACTIONS = { "Retry now": "retry-now", "Dead-letter now": "dead-letter-now" };

export function pendingList(stream, group) {
  const body = h("tbody"), list = table(["Key", "Last error", "#Attempts", "~Next attempt", ...mayChange ? ["#"] : []], body);
  const note = h("p.note.muted", {}, "Loading…"), said = h("span.muted", { role: "status" });
  const el = h("section.panel.pending", {}, h("div.head", {}, h("h2", {}, "Pending records"), h("span.grow"), said), list, note);
  const refresh = poll(el, "pending", () => ({ stream, group }), show);
  let before = new Set();
  list.hidden = true;
  return el;

  // Most records are pending only briefly, so a record without an error is shown only if it was
  // also in the previous response.
  function show(reply) {
    const rows = reply?.rows.filter(r => r.failed || before.has(r.id)) ?? [];
    before = new Set(reply?.rows.map(r => r.id));
    const old = new Map([...body.children].map(tr => [tr.key, tr]));
    const now = rows.map(r => fill(old.get(r.id) ?? row(r), r));
    for (const tr of old.values()) if (!now.includes(tr)) tr.remove();
    now.forEach((tr, i) => { if (body.children[i] !== tr) body.insertBefore(tr, body.children[i] ?? null); });
    list.hidden = !rows.length;
    put(note, noteOf(reply, rows));
    note.hidden = !note.textContent;
  }

  function row(r) {
    const buttons = Object.keys(ACTIONS).map(name => h("button", { type: "button", "aria-label": `${name} ${r.id}`, onclick: () => run(name) }, name));
    return Object.assign(h("tr", {},
      h("td.key", {}, keyLink(stream, r.key), h("div.muted.small", {}, r.type)),
      h("td.reason", {}, h("div"), h("div.muted.small", {}, h("span.mono", {}, r.id), h("span"))),
      h("td.n"), h("td.wide.when"), mayChange ? h("td.n.actions", {}, buttons) : null), { key: r.id });

    async function run(name) {
      buttons.forEach(b => { b.disabled = true; }); // a double click must not create two dead letters
      const [text, style] = await act({ do: ACTIONS[name], stream, group, record: r.id }).then(text => [text, "muted"], e => [e.message, "banner bad"]);
      put(said, text); said.className = style;
      buttons.forEach(b => { b.disabled = false; });
      refresh();
    }
  }
}

function fill(tr, r) {
  const [, reason, attempts, next] = tr.children;
  put(reason.firstChild, r.failed ? r.error : "No error. The record is being handled or is waiting for a consumer.");
  reason.firstChild.className = r.failed ? "" : "muted";
  put(reason.lastChild.lastChild, r.behind ? ` · blocking ${plural(r.behind, "later record")} with the same key` : "");
  put(attempts, num(r.attempts));
  put(next, !r.failed ? "" : r.wait ? `in ${span(r.wait)}` : "due");
  return tr;
}

// noteOf describes what the list omits. It claims "none" only if all pending records were read.
function noteOf(reply, rows) {
  if (!reply) return "Cannot load the pending records.";
  const shown = rows.filter(r => r.failed).length;
  if (!reply.all) return `Only the oldest ${plural(reply.read, "pending record")} were checked. Of those, ${num(reply.failed)} have failed.`;
  if (shown < reply.failed) return `Showing the oldest ${num(shown)} of ${plural(reply.failed, "failed record")}.`;
  return rows.length ? "" : "No pending records have failed.";
}
