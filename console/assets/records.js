// The record list below the timeline. It shows the newest records, or those of a range, key or
// search.
import { $, h, put, num, plural, counted, moment } from "./lib.js";
import { ask } from "./log.js";
import { detail, headline } from "./detail.js";

const PAGE = 40, SEARCH = 1e6; // one click searches until it has found PAGE records, or read SEARCH

export function recordList(log, query, onfilter) {
  let range = {}, paused = false, counts, due = 0, typing;
  let result = null; // the stored records that were loaded; null while the list is live
  const field = (name, placeholder, label, size) => h("input", { type: "search", name, placeholder, size, value: query.get(name) ?? "", "aria-label": label,
    oninput() { clearTimeout(typing); typing = setTimeout(() => el.isConnected && restart(), 200); } });
  const search = field("find", "customer.tier=gold", "Search records", 22), key = field("key", "Key", "Filter by key", 14);
  const title = h("span", { role: "status" }), list = h("ol.feed"), command = h("code"), progress = h("p.grow", { role: "status" });
  const hold = h("button", { type: "button", "aria-keyshortcuts": "Space", onclick() { paused = !paused; put(hold, paused ? "Resume" : "Pause"); restart(); } }, "Pause");
  const more = h("button", { type: "button", hidden: true, onclick: load }), end = h("div.progress", {}, progress, more);
  const copy = h("button.quiet", { type: "button", async onclick() {
    try { await navigator.clipboard.writeText(command.textContent); } catch { return getSelection().selectAllChildren(command); }
    put(copy, "Copied"); setTimeout(() => put(copy, "Copy"), 1500);
  } }, "Copy");
  const el = h("section.panel", {}, h("div.head", {}, h("h2", {}, title), h("span.grow"), search, key, hold), list, end, h("div.command", {}, command, copy));
  const eye = new IntersectionObserver(seen => { if (seen.some(e => e.isIntersecting) && result?.next && !result.error && !result.filter.find) load(); });

  function restart() {
    const filter = { ...range, ...key.value && { key: key.value }, ...search.value && { find: search.value } };
    onfilter(filter);
    result = paused || Object.keys(filter).length ? { filter, rows: [], gaps: [], read: 0, next: "" } : null;
    if (result) load(); else draw();
  }

  // load fetches more rows. It stops if a new query has replaced the current one.
  async function load() {
    const r = result, rows = r.rows.length + PAGE, read = r.read + SEARCH;
    if (r.loading) return;
    Object.assign(r, { loading: true, error: "" });
    try {
      do {
        draw();
        const page = await ask(`records?${new URLSearchParams({ stream: log.name, ...r.filter, before: r.next })}`);
        Object.assign(r, { rows: [...r.rows, ...page.records], gaps: [...new Set([...r.gaps, ...page.gaps ?? []])], read: r.read + page.read, reached: page.reached, next: page.next, done: !page.next });
      } while (r === result && el.isConnected && r.next && r.rows.length < rows && r.read < read);
    } catch (e) { r.error = e.message; }
    r.loading = false;
    draw();
    eye.unobserve(end); eye.observe(end); // fire again if the end of the list is still visible
  }

  function draw() {
    const { from, to, key, find } = result?.filter ?? {};
    put(title, from || key || find ? titleOf(result, counts) : paused ? "Paused" : log.every > 1 ? `Live, showing 1 in ${num(log.every)} records` : "Live");
    hold.hidden = Boolean(from || key || find);
    put(command, `evtlog replay ${quote(log.name)}${key ? ` --key ${quote(key)}` : ""}${from ? ` --from ${from} --to ${to}` : ""}${connectionFlag()}`);
    put(progress, result ? [progressOf(result), ...result.gaps].join(" ") : log.newest.length ? "" : nothingYet(log.name, counts));
    end.hidden = !progress.textContent;
    more.hidden = !result || result.done;
    put(more, result?.error ? "Try again" : find ? "Search older records" : "Show more");
    // Reuse the elements of existing rows, so that only new rows need a layout.
    const old = new Map([...list.children].map(li => [li.key, li]));
    const now = (result?.rows ?? log.newest).map(r => old.get(r.id) ?? Object.assign(row(log.name, r), { key: r.id })), stay = new Set(now);
    for (const li of old.values()) if (!stay.has(li)) li.remove();
    now.forEach((li, i) => { if (list.children[i] !== li) list.insertBefore(li, list.children[i] ?? null); });
    drawTags();
  }

  // The tags and the totals above the bars come from one measurement.
  function drawTags() {
    for (const li of list.children) {
      const [kind, text] = counts?.edge && li.key <= counts.edge ? ["archive", "archived"] : counts?.live.exact || counts?.live.n ? ["live", "only in Redis"] : ["unknown", "unknown"];
      $(".tag", li).className = `tag ${kind}`; put($(".tag span", li), text);
    }
  }

  const busy = () => list.matches(":hover") || list.contains(document.activeElement) || $("#detail").open;
  return {
    el, window(w) { range = w; restart(); },
    counted(c) { counts = c; if (result) draw(); else drawTags(); },
    tick() { // do not update the list under the pointer
      if (result || performance.now() < due || busy()) return;
      if (log.newest.length) due = performance.now() + 450; // the first records show immediately
      draw();
    },
  };
}

const quote = word => /^[\w./:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

function titleOf({ filter: { from, to, key, find }, rows, done }, counts) {
  const whole = !key && !find && counts?.from === from && counts.to === to, c = whole ? counts.range : { n: rows.length, exact: done };
  return (c.exact ? plural(c.n, "record") : c.n ? `${counted(c)} records` : "Records") + (key ? ` with key ${key}` : "") + (find ? " found" : "")
    + (from ? `, ${moment(Date.parse(from))} to ${moment(Date.parse(to))}` : "");
}

// progressOf describes how far the log was read. It claims "none" only if the read reached the end.
function progressOf({ filter, rows, read, reached, done, loading, error }) {
  if (error) return error;
  if (!read) return done ? "No records." : "Loading…";
  if (!filter.find) return done ? "" : `Showing ${plural(rows.length, "record")}, back to ${moment(reached)}.`;
  if (done) return `Searched all ${plural(read, "record")}.${rows.length ? "" : " No matches."}`;
  return `Searched ${plural(read, "record")}, back to ${moment(reached)}. ${loading ? "Searching…" : "Older records have not been searched yet."}`;
}

// connectionFlag returns --data, or --server with the URL that this browser uses, which is correct behind
// a proxy too. Using the URL's origin omits any credentials.
function connectionFlag() {
  const { server, directory } = document.body.dataset, url = server && new URL(server, location.href);
  if (directory) return ` --data ${quote(directory)}`;
  return url ? ` --server ${quote(url.origin + url.pathname.replace(/\/$/, ""))}` : "";
}

const nothingYet = (stream, c) => c?.state === "done" && !c.live.n && !c.archived.n ? `This stream is empty. To append a record, run: echo '{"event":"hello"}' | evtlog append ${quote(stream)}${connectionFlag()}` : "Loading…";

function row(stream, r) {
  const t = moment(r.at, 3), [type, rest] = headline(r);
  return h("li", {}, h("button", { type: "button", onclick: () => detail(stream, r) },
    h("time", {}, h("i", {}, t.slice(0, -18)), t.slice(-18, -4), h("i", {}, t.slice(-4))), h("span.key", { title: r.key ?? "" }, r.key), h(type ? "b.type" : "span.type", { title: type }, type), h("span.what", {}, rest.map(([k, v]) => [h("span", {}, k), " ", v])),
    h("span.id", {}, r.id), h("span.tag", {}, h("span"))));
}
