// The list below the drawing: what comes, what a search finds, or exactly the records
// of a range.
import { $, h, put, num, plural, clock } from "./lib.js";
import { ask } from "./log.js";

export function recordList(log) {
  let from, to, paused = false, rows = [], next = "", asked = 0, shown = 0, failure = "";
  const title = h("span", { role: "status" }), list = h("ol.feed"), command = h("code");
  const hold = h("button", { type: "button", "aria-keyshortcuts": "Space", onclick() { paused = !paused; put(hold, paused ? "Resume" : "Pause"); load(); } }, "Pause");
  const search = h("input", { type: "search", placeholder: "customer.tier=gold", "aria-label": "Search records", oninput: () => load() });
  const copy = h("button.quiet", { type: "button", onclick: () => navigator.clipboard?.writeText(command.textContent).then(() => { put(copy, "Copied"); setTimeout(() => put(copy, "Copy"), 1500); }) }, "Copy");
  const end = h("div");
  const el = h("section.panel", {}, h("div.head", {}, h("h2", {}, title), h("span.grow"), search, hold), list, end, h("div.command", {}, command, copy));
  const eye = new IntersectionObserver(seen => { if (seen.some(e => e.isIntersecting) && next && stored()) load(next); });

  const stored = () => Boolean(from || paused || search.value); // else the server sends what is new
  const busy = () => list.matches(":hover") || list.contains(document.activeElement) || $("#detail").open;

  // load asks for stored records, or for those that follow the last one shown.
  async function load(before = "") {
    next = ""; // scrolling asks for no more until this is answered
    if (!stored()) { rows = []; return draw(); }
    const question = new URLSearchParams({ stream: log.name, ...from && { from, to }, ...before && { before }, ...search.value && { find: search.value } });
    const mine = ++asked;
    try {
      const page = await ask(`records?${question}`);
      if (mine !== asked) return; // a newer question is under way
      rows = before ? [...rows, ...page.records] : page.records;
      next = page.next; failure = "";
      if (!before) shown = page.more ? `more than ${num(page.count)} records` : plural(page.count, "record");
    } catch (e) {
      if (mine !== asked) return;
      rows = []; next = ""; failure = e.message;
    }
    draw();
    eye.unobserve(end); eye.observe(end); // it may be in view still
  }

  function draw() {
    const records = stored() ? rows : log.newest, time = t => clock(Date.parse(t));
    put(title, from ? `${shown || "Records"}, ${time(from)} to ${time(to)}` : paused ? "Paused" : search.value ? "Newest that fit" : log.every > 1 ? `Live, 1 in ${num(log.every)} shown` : "Live");
    hold.hidden = Boolean(from);
    put(command, `evtlog replay ${log.name}` + (from ? ` --from ${from} --to ${to}` : ""));
    // Rows that stay are the same elements: only what is new is laid out.
    const old = new Map([...list.children].map(li => [li.key, li]));
    const now = records.map(r => {
      const source = r.source === "archive" || log.archive && r.at <= log.archive.edge ? "archive" : "live";
      return old.get(r.id + source) ?? Object.assign(row(r, source), { key: r.id + source });
    });
    if (!now.length) now.push(h("li.empty.muted", {}, failure || (search.value ? "No record fits the search." : from ? "No records in this range." : "Nothing yet.")));
    for (const li of old.values()) if (!now.includes(li)) li.remove();
    now.forEach((li, i) => { if (list.children[i] !== li) list.insertBefore(li, list.children[i] ?? null); });
  }

  const row = (r, source) => {
    const t = clock(r.at, 3), [event, rest] = headline(r.summary);
    return h("li", {}, h("button", { type: "button", onclick: () => detail(log, r) },
      h("time", {}, t.slice(0, 8), h("i", {}, t.slice(8))), h("span.what", {}, event && h("b", {}, event), rest.map(([k, v]) => [h("span", {}, k), " ", v])),
      h("span.id", {}, r.id), h(`span.tag.${source}`, {}, h("span", {}, source === "live" ? "only in Redis" : "archived"))));
  };

  let due = 0;
  return {
    el, window(a, b) { from = a; to = b; rows = []; shown = 0; load(); },
    tick() { // the list stands still under the pointer
      if (performance.now() < due || busy() && !from) return;
      if (log.newest.length) due = performance.now() + (search.value && !from && !paused ? 2000 : 450); // the first records show at once
      if (search.value && !from && !paused && rows.length <= 40) load(); else draw();
    },
  };
}

// headline separates the value that names the event from the others.
function headline(pairs) {
  const at = ["event", "type", "action", "kind"].map(name => pairs.findIndex(([k]) => k === name)).find(i => i >= 0);
  return [pairs[at]?.[1] ?? "", pairs.filter((_, i) => i !== at)];
}

// indented lays out compact JSON. It does not parse it, which would round large numbers and
// drop repeated members.
function indented(json) {
  let depth = 0;
  const line = step => "\n" + "  ".repeat(Math.min(depth += step, 16));
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]/g, token => {
    if (token.length > 1) return token;
    if ("{[".includes(token)) return token + line(1);
    if ("}]".includes(token)) return line(-1) + token;
    return token === "," ? token + line(0) : ": ";
  });
}

// detail says all that is known of one record, and who has handled it.
async function detail(log, r) {
  const box = $("#detail"), list = pairs => h("dl", {}, pairs.map(([k, v]) => [h("dt", {}, k), h("dd", {}, v)]));
  const head = h("div.head", {}, h("h1", { id: "detail-title" }, headline(r.summary)[0] || r.id), h("span.grow"), h("button", { type: "button", onclick: () => box.close() }, "Close"));
  const facts = [["Id", r.id], ["Appended", clock(r.at, 3)], ["Writer", `number ${r.writer}`]];
  box.replaceChildren(head, list(facts));
  box.showModal();
  try {
    const full = await ask(`record?${new URLSearchParams({ stream: log.name, id: r.id })}`);
    box.replaceChildren(head, list([...facts, ["Kept in", full.kept]]),
      h("h2", { hidden: !full.groups?.length }, "Groups"), h("ul", {}, (full.groups ?? []).map(([g, did]) => h("li", {}, h("span.state", {}, `${g}: ${did}`)))),
      h("h2", {}, "Record"), h("pre", {}, indented(full.json)));
  } catch (e) {
    box.append(h("p.muted", {}, e.message));
  }
}
