// Entry point of the console. The URL fragment selects one of five screens, and the visible screen
// receives live updates from the server.
import { $, h, put, clock, span, themeButton } from "./lib.js";
import { connect } from "./log.js";
import { streamScreen } from "./stream.js";
import { groupScreen } from "./group.js";
import { streamsScreen, archiveScreen, componentsScreen } from "./lists.js";

const screens = { streams: streamsScreen, s: streamScreen, g: groupScreen, archive: archiveScreen, components: componentsScreen };
const menu = { streams: "Streams", archive: "Archive", components: "Components" };
let connection, lost = 0, reason, server = {};

function decode(part) { try { return decodeURIComponent(part); } catch { return part; } }

// route shows the screen that the hash names: #/s/cm/feed?from=…&to=…
function route() {
  const [path, query] = location.hash.slice(2).split("?"), [kind, ...parts] = path.split("/").map(decode);
  const rest = kind === "s" ? parts.join("/").split("/") : parts; // a template writes cm%2ffeed
  const current = menu[kind] ? kind : "streams";
  $("#nav").replaceChildren(...Object.entries(menu).map(([to, name]) => h("a", { href: `#/${to}`, "aria-current": to === current ? "page" : null }, name)));
  connection?.close();
  lost = 0;
  $("#detail").close();
  const screen = (screens[kind] ?? streamsScreen)(rest, new URLSearchParams(query));
  document.title = [screen.title, "evtlog"].filter(Boolean).join(" · ");
  $("#main").replaceChildren(...screen.parts);
  connection = connect("", screen.stream, { ...screen.on, server: s => { server = s; notices(); }, lost: (since, why) => { lost = since; reason = why; notices(); } });
}

// notices shows which server is unavailable, and since when.
function notices() {
  const s = $("#server"), { redis = {}, archive = {} } = server, ago = t => span(Date.now() - t);
  const say = (level, text, ...words) => {
    s.className = `state ${level}`; put(s, text);
    const banner = words.length ? [h(`div.banner.${level}`, {}, words)] : [];
    if ($("#notice").textContent !== (banner[0]?.textContent ?? "")) $("#notice").replaceChildren(...banner);
  };
  $("#main").classList.toggle("old", Boolean(lost));
  if (lost && reason) {
    say("warn", "Disconnected", h("b", {}, "This page cannot be shown: "), reason);
  } else if (lost) {
    say("warn", "Disconnected", h("b", {}, "The connection to the server was lost. "), `This page shows data from ${clock(lost)} and tries to reconnect every few seconds.`);
  } else if (redis.since) {
    say("bad", "Redis is unavailable", h("b", {}, `Redis has not responded for ${ago(redis.since)}. `), "Appends wait, then fail with an error. Archived records can still be read, but newer records are stored only in Redis.",
      h("div.muted.small.mono", {}, redis.error));
  } else if (archive.since && Date.now() - archive.since > 3000) { // ignore a single slow reply
    say("warn", "The archive is unavailable", h("b", {}, `The archive has not responded for ${ago(archive.since)}. `), "New records stay in Redis until the archive recovers. Requests that need the archive, such as appends with Commit durability, wait or fail.",
      h("div.muted.small.mono", {}, archive.error));
  } else say("", "Connected");
}

$("#theme").append(themeButton());
$(".skip").onclick = e => { e.preventDefault(); $("#main").focus(); }; // the link's fragment is not a route
addEventListener("hashchange", () => { route(); $("#main").focus(); });
addEventListener("keydown", e => {
  if (e.target.matches("input, select, button, a, summary") || e.ctrlKey || e.metaKey || e.altKey) return;
  if (e.key === "/") { e.preventDefault(); $("input[type=search]")?.focus(); }
  if (e.key === " ") { e.preventDefault(); $("[aria-keyshortcuts=Space]")?.click(); }
});
setInterval(() => { if (lost || server.redis?.since || server.archive?.since) notices(); }, 1000);
route();
