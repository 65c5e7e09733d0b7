// The game board. It updates from live announcements, and reads the log to catch up on any that it
// missed.
import { $, h, put, names, full, me, called, show, minutes, plural } from "./shared.js";
import { ask, listen } from "./server.js";
import { refreshLeaderboard } from "./leaderboard.js";
import { replay } from "./replay.js";

const alphabet = Object.keys(names), keyboard = "qwertyasdfgh";
const calm = matchMedia("(prefers-reduced-motion: reduce)");

let round; // the state of the current round, as known to this page

// join enters the open round. The server sends a guess's result only in its reply, so earlier
// results are restored from sessionStorage after a reload.
async function join() {
  const name = await ask("POST", "rounds"), saved = JSON.parse(sessionStorage.board ?? "{}");
  round = { name, last: "", best: new Map([[me, 0]]), code: [], guesses: [] };
  put($("#round"), `Round ${+name.slice(3)}`);
  $("#guesses").replaceChildren(); $("#race").replaceChildren();
  $("#rule").hidden = false; $("#play").hidden = false; $("#after").hidden = true;
  for (const button of $("#emojis").children) button.className = "";
  if (saved.name === name) saved.guesses.forEach(place);
  drawKeys(); drawRace();
  resume();
}

// react applies an announcement, whether it arrived live or was read from the log. Duplicates have
// no effect.
function react(a) {
  if (a.round !== round?.name) return;
  if (a.event === "scored") round.best.set(a.player, Math.max(+a.score, round.best.get(a.player) ?? 0));
  if (a.event === "beaten" && a.to === me && +a.score > (round.beaten?.score ?? 0)) round.beaten = { by: a.by, score: +a.score };
  if (a.event === "settled" && !a.id) resume(); // only the stored record contains the end time
  drawRace();
}

// resume catches up by fetching the player's state and the round's records after round.last. After
// the round, only the leaderboard can still change.
async function resume() {
  const mine = round;
  if (!mine) return;
  if (mine.settled) return refreshLeaderboard();
  const [log, player] = await Promise.all([ask("GET", `rounds/${mine.name}`, { after: mine.last }), ask("GET", `players/${me}`)]);
  if (mine !== round || round.settled) return;
  if (!log) return join(); // the server no longer knows this round
  react({ event: "beaten", ...player?.beaten });
  for (const a of log.missed) {
    react(a);
    round.last = a.id;
    if (a.event === "opened") { round.opened = a.at; round.length = Date.parse(a.ends) - Date.parse(a.at); }
    if (a.event === "settled") round.settled = a.at;
  }
  round.ends = Date.now() + Date.parse(round.opened) + round.length - Date.parse(log.now);
  drawClock();
  if (round.settled) finish();
}

// Entering a guess.

function press(emoji) { if (round && round.code.length < 6 && !round.code.includes(emoji)) { round.code.push(emoji); drawKeys(); } }
function undo() { if (round && !round.waiting) { round.code.pop(); drawKeys(); } }

async function guess() {
  const mine = round, code = mine.code.join("");
  if (mine.code.length < 6 || mine.waiting) return;
  mine.waiting = true; drawKeys();
  const verdict = await ask("POST", `rounds/${mine.name}/guesses`, { player: me, code });
  if (mine !== round) return;
  round.waiting = false; round.code = []; drawKeys();
  if (!verdict) return resume(); // the round has ended
  if (round.guesses.some(g => g.code === code)) return;
  place({ code, ...verdict });
  sessionStorage.board = JSON.stringify({ name: round.name, guesses: round.guesses });
  react({ event: "scored", round: round.name, player: me, score: verdict.score });
}

// place puts a guess on the board.
function place({ code, off, score }) {
  round.guesses.push({ code, off, score });
  $("#rule").hidden = true;
  $("#guesses").append(h("li", { "aria-label": `${score} of ${full}` }, [...code].map((emoji, i) => h("div", { "--i": i },
    h(`span.tile${off[i] === 0 ? ".hit" : off[i] < 0 ? ".none" : ""}`, { role: "img", "aria-label": names[emoji], "--near": `${off[i] < 0 ? 0 : 100 - 20 * off[i]}%` }, show(emoji)),
    h("small", {}, off[i] < 0 ? "not in it" : off[i] === 0 ? "in place" : `${off[i]} off`))), h("b", {}, score)));
  $("#board").scrollTop = 1e6;
  [...code].forEach((emoji, i) => { $(`#emojis [value="${emoji}"]`).className = off[i] < 0 ? "out" : "in"; });
}

function drawKeys() {
  const { code, waiting } = round;
  $("#slots").replaceChildren(...Array.from({ length: 6 }, (_, i) =>
    h(`li.tile${code[i] ? ".full" : i === code.length ? ".next" : ""}`, { "aria-label": names[code[i]] ?? "empty" }, code[i] ? show(code[i]) : "")));
  for (const button of $("#emojis").children) button.setAttribute("aria-disabled", code.includes(button.value) || code.length === 6);
  $("#guess").disabled = code.length < 6 || waiting;
  put($("#guess"), waiting ? "Sending…" : "Guess");
}

// The scoreboard and the clock.

function drawRace() {
  const top = Math.max(...round.best.values()), leaders = [...round.best.keys()].filter(player => top > 0 && round.best.get(player) === top);
  for (const [player, score] of round.best) {
    const lane = [...$("#race").children].find(li => li.title === player) ??
      $("#race").appendChild(h(player === me ? "li.you" : "li", { title: player }, h("span", {}, called(player)), h("i"), h("b")));
    lane.style.setProperty("--part", `${score / full * 100}%`);
    lane.classList.toggle("leads", leaders.includes(player));
    put(lane.lastChild, score);
  }
  const beaten = round.beaten?.score > round.best.get(me);
  $("#toast").className = beaten ? "beaten" : "";
  put($("#toast"), beaten ? `You were beaten by ${round.beaten.by}, with ${round.beaten.score}` :
    leaders.length > 1 ? `Tied at ${top}: the earlier guess leads` : leaders[0] === me ? `You lead with ${top}` : top ? `${leaders[0]} leads with ${top}` : "");
}

// drawClock displays the remaining time. The server decides when the round ends.
function drawClock() {
  const running = round?.ends && !round.settled, left = running ? Math.max(0, round.ends - Date.now()) : 0;
  put($("#clock"), running ? minutes(left + 999) : "");
  $("header").style.setProperty("--left", running ? left / round.length : 0);
  $("header").classList.toggle("soon", Boolean(running) && left < 15e3);
}

// The result and the replay.

async function finish() {
  const steps = await ask("GET", `rounds/${round.name}/replay`, { from: round.opened, to: round.settled });
  const secret = [...steps[0].event.secret], { winner, score } = steps.at(-1).event, won = winner === me;
  const tries = steps.filter(s => s.type === "scored" && s.event.player === me).length;
  await new Promise(done => setTimeout(done, calm.matches ? 0 : 900)); // let the tile animation finish
  $("#play").hidden = true; $("#after").hidden = false;
  put($("#result h2"), score === full ? (won ? "You cracked it!" : `${winner} cracked it`) : won ? "You win!" : winner ? `${winner} wins` : "Time is up");
  put($("#result p"), (score === full ? `After ${minutes(Date.parse(round.settled) - Date.parse(round.opened))}. ` : winner ? `Time ran out with a top score of ${score} out of ${full}. ` : "") +
    (!tries ? "You made no guesses." : won ? `You made ${plural(tries, "guess", "guesses")}.` : `Your best score was ${round.best.get(me)}.`));
  $("#result .code").replaceChildren(...secret.map((emoji, i) => h("li", { "aria-label": names[emoji], "--i": i }, show(emoji))));
  $("#after").scrollTop = 0;
  $("#result h2").focus();
  if (won && !calm.matches) confetti(secret);
  replay(steps);
  refreshLeaderboard();
}

function confetti(secret) {
  for (let i = 0; i < 42; i++) {
    const el = h("span.confetti", { "aria-hidden": "true" }, show(secret[i % 6])), x = (Math.random() - .5) * 620, up = 120 + Math.random() * 280;
    document.body.append(el);
    el.animate([{ transform: "translate(-50%, 0) scale(.4)", opacity: 1 }, { transform: `translate(${x * .7}px, ${-up}px) rotate(${x}deg)`, opacity: 1, offset: .35 }, { transform: `translate(${x}px, 620px) rotate(${x * 3}deg)`, opacity: 0 }],
      { duration: 1700 + Math.random() * 1200, delay: 500 + Math.random() * 250, easing: "cubic-bezier(.2, .6, .5, 1)", fill: "both" }).onfinish = () => el.remove();
  }
}

put($("#me"), me);
$("#emojis").append(...alphabet.map((emoji, i) => h("button", { type: "button", value: emoji, "aria-label": names[emoji] }, show(emoji), h("kbd", { "aria-hidden": "true" }, keyboard[i]))));
for (const button of $("#emojis").children) button.onclick = () => press(button.value);
$("#undo").onclick = undo; $("#guess").onclick = guess; $("#again").onclick = join;
addEventListener("keydown", e => {
  if (!round || round.settled || e.ctrlKey || e.metaKey || e.altKey) return;
  if (keyboard.includes(e.key)) press(alphabet[keyboard.indexOf(e.key)]);
  if (e.key === "Backspace") undo();
  if (e.key === "Enter" && (!e.target.matches("button") || e.target.ariaDisabled === "true")) guess();
});
setInterval(drawClock, 250);
listen(react, resume);
join();
