// The screen of one consumer group: its lag, statistics, pending records, dead letters and
// consumers.
import { $, h, put, num, span, moment, counted, keyLink, streamLink } from "./lib.js";
import { Log, act, ask, mayChange } from "./log.js";
import { pendingList } from "./pending.js";
import { Timeline } from "./timeline.js";
import { table } from "./table.js";

export function groupScreen(parts) {
  const group = parts.at(-1), key = parts.slice(0, -1).join("/");
  const log = new Log(key), timeline = new Timeline({ stream: key, only: group }), figures = figureList(["Lag", "Pending", "Delivered", "Retries", "Dead letters"]);
  const members = h("tbody"), letters = deadLetters(key, group);
  const pause = h("button", { type: "button", value: "pause", onclick: () => act({ do: pause.value, stream: key, group }).then(() => { said.hidden = true; }, fail) }, "Pause"), move = movePanel(key, group);
  const said = h("p.banner.bad", { role: "alert", hidden: true }), fail = e => { put(said, e.message); said.hidden = false; };
  const absent = h("p.banner", { hidden: true }, `Group ${group} was not found in stream ${key}.`);
  const buttons = mayChange ? [pause, h("button", { type: "button", "aria-expanded": "false", onclick() { move.hidden = !move.hidden; this.setAttribute("aria-expanded", !move.hidden); $("input", move).focus(); $("input", move).oninput(); } }, "Move…")] : [];
  return {
    title: group, stream: key,
    parts: [
      h("section.panel.card", {}, h("div.head", {}, h("h1", {}, h("a", { href: streamLink(key) }, `${parts.slice(0, -1).join(" / ")} / `), group), h("span.grow"), buttons), timeline.el),
      absent, said, move,
      h("section.panel.card", {}, figures.el),
      pendingList(key, group), letters.el,
      h("section.panel.members", {}, h("div.head", {}, h("h2", {}, "Consumers")), table(["Name", "State", "#Pending", "#Last seen"], members)),
    ],
    on: { frame(f) {
      log.take(f);
      const frame = log.frame(), g = frame.groups?.find(g => g.name === group);
      timeline.update(frame);
      absent.hidden = !frame.groups || Boolean(g);
      if (!g) return;
      pause.value = g.paused ? "resume" : "pause"; put(pause, g.paused ? "Resume" : "Pause");
      const elsewhere = g.retries < 0 ? "consumers run in another process" : "";
      const notDue = g.delay ? `; ${g.notDueMore ? "≥ " : ""}${num(g.notDue ?? 0)} not due yet (delay: ${span(g.delay)})` : "";
      figures.show([
        [g.known ? (g.why ? "≥ " : "") + num(g.lag) : "unknown", (g.why ?? (g.lag ? `${span(g.behind)} behind` : "up to date")) + notDue],
        [g.known ? num(g.pending) : "unknown", "delivered but not acknowledged"], [g.rate < 0 ? "unknown" : `${num(g.rate)}/s`, elsewhere || "recent rate in this process"],
        [elsewhere ? "unknown" : num(g.retries), elsewhere || "in this process"], [counted({ n: g.dead, exact: g.deadExact && g.known }), "waiting to be retried or dropped"],
      ]);
      const level = { paused: "warn", silent: "bad" };
      const rows = g.members.map(m => [m.name, m.state === "silent" ? "not responding" : m.state, m.pending < 0 ? "unknown" : num(m.pending), m.reply < 0 ? "unknown" : span(m.reply), level[m.state] ?? ""]);
      while (members.children.length > rows.length) members.lastChild.remove();
      rows.forEach(([name, state, pending, reply, level], i) => {
        const tr = members.children[i] ?? members.appendChild(h("tr", {}, h("td"), h("td", {}, h("span.state")), h("td.n"), h("td.n")));
        put(tr.children[0], name); put(tr.children[1].firstChild, state); put(tr.children[2], pending); put(tr.children[3], reply);
        tr.children[1].firstChild.className = `state ${level}`;
      });
      letters.update(g.dead, g.newestLetter);
    } },
  };
}

// movePanel lets the user move a group's position. It previews the effect with a dry run whenever
// the input changes.
function movePanel(stream, group) {
  const to = h("input", { value: "12 min ago", size: 14, oninput: () => look() }), says = h("p.grow", { role: "status" }), go = h("button.primary", { type: "button", disabled: true, onclick: () => look(false) }, "Move");
  let asked = 0;
  async function look(dry_run = true) {
    const mine = ++asked;
    go.disabled = true;
    const text = await act({ do: "move", stream, group, to: to.value, dry_run }).then(text => { if (mine === asked) go.disabled = !dry_run; return text; }, e => e.message);
    if (mine === asked) put(says, text);
  }
  return h("section.panel.card", { hidden: true }, h("div.row", {}, h("label", {}, "Move the group's position to ", to), says, go));
}

function figureList(names) {
  const cells = names.map(() => [h("span", {}, "unknown"), h("small")]);
  return {
    el: h("dl.figures", {}, names.map((n, i) => h("div", {}, h("dt", {}, n), h("dd", {}, cells[i])))),
    show(values) { values.forEach(([figure, note], i) => { put(cells[i][0], figure); put(cells[i][1], note); }); },
  };
}

// deadLetters lists a group's dead letters, and reloads the list when they change.
function deadLetters(stream, group) {
  const none = h("p.note.muted", {}, "Records that a handler rejects, or that run out of delivery attempts, appear here."), body = h("tbody"), list = table(["Key", "Reason", "#Attempts", "~Time", ...mayChange ? ["#"] : []], body);
  const all = h("button", { type: "button", hidden: true, onclick: () => confirmIn(question, "Retry all", { do: "retry-all", stream, group }, () => question.replaceChildren()) }, "Retry all"), question = h("div.note");
  const el = h("section.panel.letters", {}, h("div.head", {}, h("h2", {}, "Dead letters"), h("span.grow"), all), question, none, list);
  let known = "";
  list.hidden = true;
  return { el, async update(count, newest) {
    if (`${count} ${newest}` === known) return;
    known = `${count} ${newest}`;
    none.hidden = count > 0; list.hidden = !count; all.hidden = !count || !mayChange;
    const letters = await ask(`dead?${new URLSearchParams({ stream, group })}`).catch(() => { known = ""; return []; });
    body.replaceChildren(...letters.map(l => {
      const row = h("tr", {}, h("td.key", {}, keyLink(stream, l.key)), h("td.reason", {}, l.reason, h("div.muted.small.mono", {}, l.origin)), h("td.n", {}, l.attempts), h("td.wide.when", {}, moment(l.at)),
        mayChange ? h("td.n.actions", {}, ["Retry", "Drop"].map(name => h("button", { type: "button", "aria-label": `${name} ${l.origin}`, onclick: () => settle(row, l, name) }, name))) : "");
      return row;
    }));
  } };

  function settle(row, letter, name) {
    const before = [...row.children], cell = h("td", { colSpan: 5 });
    row.replaceChildren(cell);
    confirmIn(cell, name, { do: name.toLowerCase(), stream, group, letter: letter.id }, () => row.replaceChildren(...before));
  }
}

// confirmIn previews an action in box, and performs the action when the user confirms.
async function confirmIn(box, name, action, cancel) {
  const says = h("p", { role: "status" }), back = h("button", { type: "button", onclick: cancel }, "Cancel");
  const yes = h("button.primary", { type: "button", async onclick() { buttons.remove(); put(says, await act(action).catch(e => e.message)); } }, name), buttons = h("div.row", {}, yes, back);
  put(says, await act({ ...action, dry_run: true }).catch(e => { yes.remove(); return e.message; }));
  box.replaceChildren(says, buttons);
  yes.focus();
}
