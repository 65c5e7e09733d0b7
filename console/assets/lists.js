// The overview screens for streams, archive nodes and components. Unhealthy entries are listed
// first.
import { h, put, num, plural, span, bytes, counted, renew, streamLink } from "./lib.js";
import { Log, ask, poll } from "./log.js";
import { TIERS, tierCells } from "./tiers.js";
import { Timeline, trouble, says } from "./timeline.js";
import { table } from "./table.js";

const RECOUNT = 3000; // ms between two counts of a stream in the list

// streamsScreen lists the streams, each with a small traffic chart.
export function streamsScreen() {
  const body = h("tbody"), search = h("input", { type: "search", placeholder: "Filter by name", "aria-label": "Search streams", oninput: () => sort() });
  const rows = new Map(), count = h("span.muted", { role: "status" }), seen = new Set();
  const eye = new IntersectionObserver(list => { list.forEach(e => e.isIntersecting ? seen.add(e.target) : seen.delete(e.target)); sort(); });
  function row(key) {
    const mini = new Timeline({ height: 22 }), cells = [h("td", {}, h("a", { href: streamLink(key) }, key), h("span.state")), h("td", {}, mini.canvas), h("td.wide", {}, h("span.state")), h("td.n.wide"), h("td.n.wide")];
    const r = { key, log: new Log(key), mini, cells, tr: h("tr", {}, cells) };
    rows.set(key, r); eye.observe(r.tr);
    return r;
  }
  const rank = r => r.worst ? trouble(r.worst) : 0;
  function sort() {
    const found = [...rows.values()].filter(r => r.key.includes(search.value));
    found.sort((a, b) => rank(b) - rank(a) || (rank(a) ? b.worst.behind - a.worst.behind : 0) || a.key.localeCompare(b.key));
    put(count, `${plural(found.length, "stream")}, ${found.filter(rank).length} needing attention`);
    if (found.length !== body.children.length || found.some((r, i) => r.tr !== body.children[i])) body.replaceChildren(...found.map(r => r.tr));
    for (const r of found) {
      const [level, text] = r.worst ? says(r.worst) : r.frame.groups ? ["", "no groups"] : ["unknown", "unknown"];
      for (const s of [r.cells[0].lastChild, r.cells[2].firstChild]) { // below the name on a phone
        put(s, rank(r) ? `${r.worst.name}: ${text}` : text); s.className = `state ${level}`;
      }
      put(r.cells[3], r.log.rate === null ? "unknown" : num(r.log.rate)); put(r.cells[4], r.total ?? "…");
      if (seen.has(r.tr)) r.mini.strip(r.frame); // draw only visible rows
    }
  }
  // countVisible refreshes the total over all tiers for each visible row. It counts one stream at a
  // time, so that a long list does not flood the archive with requests.
  async function countVisible() {
    for (const r of rows.values()) {
      if (!body.isConnected) return;
      if (document.hidden || !seen.has(r.tr) || performance.now() < r.recountAt) continue;
      const reply = await ask(`counts?${new URLSearchParams({ stream: r.key })}`).catch(() => null);
      r.total = counted(reply?.total);
      r.recountAt = performance.now() + RECOUNT;
      put(r.cells[4], r.total);
    }
    if (body.isConnected) setTimeout(countVisible, 250);
  }
  setTimeout(countVisible);
  return {
    title: "Streams",
    parts: [h("section.panel.list", {}, h("div.head", {}, h("h1", {}, "Streams"), count, h("span.grow"), search), table(["Stream", "Last 15 min", "~Consumer groups", "~#Appends/s", "~#Records"], body))],
    on: { streams(frames) {
      const open = new Set(frames.map(f => f.stream));
      for (const r of rows.values()) if (!open.has(r.key)) { rows.delete(r.key); eye.unobserve(r.tr); }
      for (const f of frames) {
        const r = rows.get(f.stream) ?? row(f.stream);
        r.log.take(f);
        r.frame = r.log.frame();
        r.worst = r.frame.groups?.[0];
      }
      sort();
    } },
  };
}

// searched returns a searchable panel for a list that the server truncates. show renders a
// response, and returns the status text for the heading.
function searched(heading, path, content, show) {
  const search = h("input", { type: "search", placeholder: "Filter by name", "aria-label": `Search ${path}` }), status = h("span.muted", { role: "status" });
  const el = h("section.panel", {}, h("div.head", {}, h("h1", {}, heading), status, h("span.grow"), search), content);
  search.oninput = poll(el, path, () => ({ find: search.value }), reply => put(status, reply ? show(reply) : "cannot refresh this list, so it may be out of date"));
  return el;
}
const part = (list, found) => list.length < found ? ` (showing ${list.length} of ${num(found)}, filter by name to see others)` : "";

export function archiveScreen() {
  const body = h("tbody.nodes"), held = h("tbody.tiers"), title = h("span.muted", {}, "");
  const cluster = h("section.panel", { hidden: true }, h("div.head", {}, h("h1", {}, "Archive nodes"), title), table(["Node", "Role", "~Replication lag", "#Entries behind", "~#Last contact", "~#Disk"], body));
  return {
    title: "Archive",
    parts: [cluster, searched("Storage tiers", "tiers", table(["Stream", ...TIERS], held), ({ streams, found }) => {
      renew(held, streams.map(s => h("tr", {}, h("td", {}, h("a", { href: streamLink(s.stream) }, s.stream)), tierCells(s, true).map(cell => h("td", {}, cell)))));
      return plural(found, "stream") + part(streams, found);
    })],
    on: {
      nodes(nodes) {
        cluster.hidden = !nodes?.length;
        if (!nodes?.length) return;
        const up = nodes.filter(n => n.state !== "silent"), leader = nodes.find(n => n.state === "leader");
        put(title, `${leader ? `term ${leader.term}` : "no leader"}, ${up.length} of ${nodes.length} nodes available`);
        body.replaceChildren(...nodes.map(n => {
          const far = h("div.distance", {}, h("i")), leads = n.state === "leader", down = n.state === "silent";
          far.firstChild.style.setProperty("--far", `${Math.min(90, n.behind)}%`);
          return h("tr", {}, h("td", {}, h("b", {}, n.id), h("div.muted.small.mono", {}, n.error || n.address)), h("td", {}, h(`span.state.${leads ? "leads" : down ? "bad" : "ok"}`, {}, down ? "unavailable" : n.state)),
            h("td.wide", {}, down || !leader ? "" : far), h("td.n", {}, leads ? "" : down || !leader ? "unknown" : num(n.behind)), h("td.n.wide", {}, leads || down ? "" : n.contact < 0 ? "never" : `${n.contact} ms`), h("td.n.wide", {}, down ? "" : bytes(n.disk)));
        }));
      },
    },
  };
}

const LEVELS = { failed: "bad", stopped: "bad", degraded: "warn", recovering: "warn", starting: "unknown", ready: "ok" };

// entityNotes describes the entities of a stream, if it has any.
function entityNotes(e) {
  if (!e) return [];
  return [`${num(e.active)} active ${e.active === 1 ? "entity" : "entities"}`, e.blocked && plural(e.blocked, "blocked key"),
    e.deadlines && plural(e.deadlines, "pending deadline"), e.overdue && `${num(e.overdue)} overdue`];
}

// componentsScreen shows the tree of actors. In a large tree, only unhealthy parents start
// expanded.
export function componentsScreen() {
  const tree = h("div.tree");
  const line = (a, state, ...notes) => [h("span.mono.grow", {}, a.name, a.error && h("small", {}, a.error)),
    h("span.muted.small", {}, [...notes, a.restarts && plural(a.restarts, "restart"), a.queue && `${num(a.queue)} queued`].filter(Boolean).join(", ")), h(`span.state.${LEVELS[a.state]}`, {}, state)];
  return { title: "Components", parts: [searched("Components", "components", tree, ({ parents, found, states }) => {
    const old = new Map([...tree.children].map(el => [el.key, el]));
    const now = parents.map(p => {
      const el = old.get(p.name) ?? Object.assign(h("details", { open: found <= 5 || p.state !== "ready" }), { key: p.name });
      renew(el, [h("summary", {}, line(p, p.state, plural(p.children.length, "actor"), ...entityNotes(p.entities))), h("ul", {}, p.children.map(a => h("li", {}, line(a, `${a.state}, ${span(Date.now() - a.since)}`))))]);
      return el;
    });
    if (now.length !== old.size || now.some((el, i) => el !== tree.children[i])) tree.replaceChildren(...now);
    return Object.keys(LEVELS).filter(s => states[s]).map(s => `${num(states[s])} ${s}`).join(", ") + part(parents, found);
  })] };
}
