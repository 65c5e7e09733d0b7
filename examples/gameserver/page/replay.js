// The replay of a finished round, which shows every guess on a timeline with a slider.
import { $, h, put, names, full, me, called, show, minutes } from "./shared.js";

let playing = 0;

// replay draws the records of a settled round, from "opened" to "settled".
export function replay(steps) {
  const secret = [...steps[0].event.secret], from = Date.parse(steps[0].at), to = Date.parse(steps.at(-1).at), length = Math.max(1, to - from);
  const guesses = steps.filter(s => s.type === "scored").map(s => ({ ...s.event, at: Date.parse(s.at) - from }));
  const players = [...new Set(guesses.map(g => g.player))].sort((a, b) => (b === me) - (a === me));
  $("#replay").hidden = guesses.length === 0;
  const scrub = $("#scrub"), head = h("span");
  const marks = guesses.map(g => h(g.player === me ? "i.you" : "i", { title: `${minutes(g.at)} ${called(g.player)}: ${g.score}`, "--at": g.at / length, "--part": g.score / full }));
  $("#lanes").replaceChildren(h("ol", { "aria-hidden": "true" }, players.map(p => h("li", {}, called(p), marks.filter((_, n) => guesses[n].player === p)))), head);
  const clock = t => new Date(t).toLocaleTimeString("en-GB");
  put($("#source"), `Read from the log: ${steps.length} records from ${clock(from)} to ${clock(to)}.`);
  scrub.max = Math.ceil(length / 100) * 100; scrub.value = scrub.max;
  scrub.oninput = () => {
    const t = +scrub.value;
    head.style.setProperty("--at", Math.min(1, t / length));
    marks.forEach((mark, n) => mark.classList.toggle("later", guesses[n].at > t));
    scrub.setAttribute("aria-valuetext", minutes(t));
    $("#then").replaceChildren(...players.map(p => {
      const last = guesses.findLast(g => g.player === p && g.at <= t);
      const row = [...last?.code ?? ""].map((emoji, i) => h(`i${emoji === secret[i] ? ".hit" : secret.includes(emoji) ? "" : ".none"}`, { role: "img", "aria-label": names[emoji] }, show(emoji)));
      return h("li", {}, called(p), h("span", {}, row), h("b", {}, last?.score ?? ""));
    }));
  };
  scrub.oninput();
  clearInterval(playing); put($("#run"), "Play");
  $("#run").onclick = run;
}

// run starts or pauses playback, which runs at five times the original speed.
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
