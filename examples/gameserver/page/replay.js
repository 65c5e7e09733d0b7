// The replay of a round: every guess on a time axis, with a scrubber over its window.
import { $, h, put, names, show, minutes, full } from "./parts.js";

let playing = 0;

// replay draws the facts of a settled round. length is its duration in ms.
export function replay({ lines, secret, called, opened, length, log }) {
  const facts = lines.filter(f => f.fields.event === "scored").map(f => ({ player: called(f.fields.player), guess: f.fields.code.split(" "), score: +f.fields.score, at: Date.parse(f.at) - opened, source: f.source }));
  const players = [...new Set(["you", ...facts.map(f => f.player)])].filter(p => facts.some(f => f.player === p)), scrub = $("#scrub"), head = h("span");
  const marks = facts.map(f => { const i = h(f.source === "archive" ? "i" : "i.live", { title: `${minutes(f.at)} ${f.player}: ${f.score}` }); i.style.setProperty("--at", f.at / length); i.style.setProperty("--part", f.score / full); return i; });
  $("#lanes").replaceChildren(h("ol", { "aria-hidden": "true" }, players.map(p => h("li", {}, p, marks.filter((_, n) => facts[n].player === p)))), head);
  const rows = players.map(p => h("li", {}, p, h("span"), h("b")));
  $("#then").replaceChildren(...rows);
  const archived = lines.filter(f => f.source === "archive").length;
  $("#source").replaceChildren("Read from ", h("a", { href: log }, "the log"), `: ${lines.length} records between the round's first and last id, ${archived} from the archive, ${lines.length - archived} from Redis.`);
  scrub.max = Math.ceil(length / 100) * 100; scrub.value = scrub.max;
  scrub.oninput = () => {
    const t = +scrub.value;
    head.style.setProperty("--at", Math.min(1, t / length));
    marks.forEach((m, n) => m.classList.toggle("later", facts[n].at > t));
    scrub.setAttribute("aria-valuetext", minutes(t));
    players.forEach((p, i) => {
      const last = facts.filter(f => f.player === p && f.at <= t).at(-1);
      if (rows[i].last !== last) rows[i].children[0].replaceChildren(...(rows[i].last = last)?.guess.map((e, k) => h(`i${e === secret[k] ? ".hit" : secret.includes(e) ? "" : ".none"}`, { role: "img", "aria-label": names[e] }, show(e))) ?? []);
      put(rows[i].children[1], last?.score ?? "");
    });
  };
  scrub.oninput();
  clearInterval(playing); put($("#run"), "Play");
  $("#run").onclick = run;
}

// run plays the round five times as fast.
function run() {
  clearInterval(playing);
  const scrub = $("#scrub"), on = $("#run").textContent === "Play";
  put($("#run"), on ? "Pause" : "Play");
  if (!on) return;
  if (+scrub.value >= +scrub.max) scrub.value = 0;
  playing = setInterval(() => {
    scrub.value = +scrub.value + 250; scrub.oninput();
    if (+scrub.value >= +scrub.max) run();
  }, 50);
}
