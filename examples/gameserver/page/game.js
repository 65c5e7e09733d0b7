// The game. What others do comes from GET live, what an own guess scored from its
// receipt, and the replay of a round from the log.
import { $, h, put, plural, calm, themeButton, names, show, minutes, full } from "./parts.js";
import { replay } from "./replay.js";

const alphabet = Object.keys(names), keyboard = "qwertyasdfgh";
const me = sessionStorage.player ??= `guest-${Math.random().toString(36).slice(2, 6)}`;
const called = player => player === me ? "you" : player;
const offText = d => d < 0 ? "not in it" : d === 0 ? "in place" : `${d} off`;

let round, facts, code = [], opened, over, live, waiting = 0;

const post = async (path, body) => {
  const answer = await fetch(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body ?? {}) });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
};
const say = (text, kind = "") => { $("#toast").className = kind; put($("#toast"), text); };

// start joins the round that is being played, or opens one.
async function start() {
  let joined;
  try { joined = await post("rounds"); } catch { say("The game does not answer. Next try in 3 s."); return setTimeout(start, 3000); }
  ({ round } = joined);
  facts = []; code = []; over = null; opened = Date.now(); waiting = 0;
  $("#guesses").replaceChildren(); say("");
  $("#rule").hidden = false; $("#play").hidden = false; $("#after").hidden = true;
  $("#race").replaceChildren(...[me, ...joined.players].map(racer));
  for (const b of $("#emojis").children) b.className = "";
  for (const g of boards()[round] ?? []) place(g); // after a reload
  fill();
  follow();
}
const racer = name => h("li", { className: name === me ? "you" : "" }, h("span", { title: name }, called(name)), h("i"), h("b", {}, "0"));
const boards = () => JSON.parse(sessionStorage.boards ?? "{}");

// follow gets the round's facts: those that stand in the log already, then what comes.
// The browser connects again by itself, and continues after the last fact it has.
function follow() {
  live?.close();
  live = new EventSource(`live?round=${round}`);
  live.onmessage = e => {
    const f = JSON.parse(e.data), at = Date.parse(f.at);
    if (f.fields.event === "opened") opened = at;
    if (f.fields.event === "scored") scored(f.fields.player, +f.fields.score, at - opened);
    if (f.fields.event === "settled") { over = { player: f.fields.winner, at: at - opened }; live.close(); settle(); }
  };
}

// ---- one's own guess

function fill() {
  $("#slots").replaceChildren(...Array.from({ length: 6 }, (_, i) => h(`li.tile${code[i] ? ".full" : i === code.length ? ".next" : ""}`, { "aria-label": names[code[i]] ?? "empty" }, code[i] ? show(code[i]) : "")));
  for (const b of $("#emojis").children) b.setAttribute("aria-disabled", code.includes(b.value) || code.length === 6);
  $("#guess").disabled = code.length < 6 || waiting > 0;
}
function press(e) { if (code.length < 6 && !code.includes(e)) { code.push(e); fill(); } }
function undo() { code.pop(); fill(); }

async function guess() {
  if (code.length < 6 || over || waiting) return;
  const mine = code, where = round;
  code = []; waiting++; fill();
  try {
    const { id } = await post(`rounds/${where}/guesses`, { player: me, code: mine.join(" ") });
    const answer = await fetch(`rounds/${where}/guesses/${id}`);
    if (!answer.ok) throw new Error(await answer.text());
    const verdict = await answer.json();
    if (where !== round) return;
    if (verdict.late) return;
    const g = { code: mine, off: verdict.off, score: verdict.score };
    sessionStorage.boards = JSON.stringify({ [round]: [...boards()[round] ?? [], g] });
    place(g);
  } catch {
    if (where !== round) return;
    code = mine;
    say("That guess got no answer. Try it again.");
  } finally {
    if (where === round) { waiting--; fill(); }
  }
}

// place puts a guess on the board.
function place({ code, off, score }) {
  $("#rule").hidden = true;
  $("#guesses").append(h("li", { "aria-label": `${score} of ${full}` }, code.map((e, i) => {
    const cell = h("div", {}, h(`span.tile${off[i] === 0 ? ".hit" : off[i] < 0 ? ".none" : ""}`, { role: "img", "aria-label": names[e] }, show(e)), h("small", {}, offText(off[i])));
    cell.style.setProperty("--i", i);
    cell.firstChild.style.setProperty("--near", off[i] < 0 ? "0%" : `${100 - 20 * off[i]}%`);
    return cell;
  }), h("b", {}, score)));
  $("#board").scrollTop = 1e6;
  code.forEach((e, i) => { $(`#emojis [value="${e}"]`).className = off[i] < 0 ? "out" : "in"; });
}

// ---- what the log says: the same for one's own guesses and for those of others

function scored(player, score, at) {
  const before = leader();
  facts.push({ player, score, at });
  const now = leader(), mine = now.player === me;
  if (now.player !== before?.player || player === me) {
    say(mine ? `You lead with ${now.score}` : before?.player === me ? `${now.player} has beaten you: ${now.score}` : `${now.player} leads with ${now.score}`, !mine && before?.player === me ? "beaten" : "");
  }
  const race = $("#race"), title = li => li.firstChild.title;
  if (![...race.children].some(li => title(li) === player)) race.append(racer(player));
  for (const li of race.children) {
    const top = best(title(li));
    li.children[1].style.setProperty("--part", `${top / full * 100}%`);
    put(li.lastChild, top);
    li.classList.toggle("leads", title(li) === now.player);
  }
}
const best = name => Math.max(0, ...facts.filter(f => f.player === name).map(f => f.score));
const leader = () => facts.reduce((top, f) => f.score > (top?.score ?? 0) ? f : top, null) ?? facts[0];

// ---- the end, and the round again

function settle() { setTimeout(finish, calm.matches ? 0 : over.player === me ? 1000 : 400); }

async function finish() {
  const won = over.player === me, tries = facts.filter(f => f.player === me).length, others = new Set(facts.map(f => f.player).filter(p => p !== me)).size;
  const lines = (await (await fetch(`rounds/${round}/replay`)).text()).trim().split("\n").map(line => JSON.parse(line));
  const secret = lines.findLast(f => f.fields.event === "scored").fields.code.split(" ");
  $("#play").hidden = true; $("#after").hidden = false;
  put($("#result h2"), won ? "You cracked it!" : `${over.player} cracked it`);
  put($("#result p"), won ? `${plural(tries, "guess", "guesses")} in ${minutes(over.at)}. ${plural(others, "other was", "others were")} still at it.` : `After ${minutes(over.at)}. Your best was ${best(me)} of ${full}.`);
  $("#result .code").replaceChildren(...secret.map((e, i) => { const li = h("li", { "aria-label": names[e] }, show(e)); li.style.setProperty("--i", i); return li; }));
  $("#after").scrollTop = 0;
  $("#result h2").focus();
  if (won) { navigator.vibrate?.([40, 60, 120]); confetti(secret); }
  replay({ lines, secret, called, opened, length: over.at, log: document.body.dataset.log });
}

function confetti(secret) {
  if (calm.matches) return;
  for (let i = 0; i < 42; i++) {
    const el = h("span.confetti", { "aria-hidden": "true" }, show(secret[i % 6])), x = (Math.random() - .5) * 620, up = 120 + Math.random() * 280;
    document.body.append(el);
    el.animate([{ transform: "translate(-50%, 0) scale(.4)", opacity: 1 }, { transform: `translate(${x * .7}px, ${-up}px) rotate(${x}deg)`, opacity: 1, offset: .35 }, { transform: `translate(${x}px, 620px) rotate(${x * 3}deg)`, opacity: 0 }],
      { duration: 1700 + Math.random() * 1200, delay: 500 + Math.random() * 250, easing: "cubic-bezier(.2, .6, .5, 1)", fill: "both" }).onfinish = () => el.remove();
  }
}

$("#emojis").append(...alphabet.map((e, i) => h("button", { type: "button", value: e, "aria-label": names[e], onclick: () => press(e) }, show(e), h("kbd", { "aria-hidden": "true" }, keyboard[i]))));
$("#undo").onclick = undo; $("#guess").onclick = guess; $("#again").onclick = start;
addEventListener("keydown", e => {
  if (!round || over || e.ctrlKey || e.metaKey || e.altKey) return;
  if (keyboard.includes(e.key)) press(alphabet[keyboard.indexOf(e.key)]);
  if (e.key === "Backspace") undo();
  if (e.key === "Enter" && !e.target.matches("button")) guess();
});
$("#theme").append(themeButton());
setInterval(() => { if (opened && !over) put($("#clock"), minutes(Date.now() - opened)); }, 250);
fill();
start();
