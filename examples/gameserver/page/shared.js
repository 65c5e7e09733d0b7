// Constants and DOM helpers that the board and the replay share.
export const names = { "🍎": "apple", "🍋": "lemon", "🍇": "grapes", "🍉": "melon", "🍒": "cherries", "🥝": "kiwi", "🍍": "pineapple", "🥥": "coconut", "🌶": "chili", "🌽": "corn", "🍄": "mushroom", "🥕": "carrot" };
export const full = 600; // the score of a perfect guess

const pick = list => list[Math.floor(Math.random() * list.length)];
export const me = sessionStorage.player ??= `${pick(["otter", "lynx", "heron", "gecko", "panda", "wren", "koala", "moose"])}-${100 + Math.floor(Math.random() * 900)}`;
export const called = player => player === me ? "you" : player;

export const show = emoji => emoji + "\ufe0f"; // without this variation selector, some systems draw 🌶 as text
export const minutes = ms => `${Math.floor(ms / 60e3)}:${String(Math.floor(ms / 1000) % 60).padStart(2, "0")}`;
export const plural = (n, one, many) => `${n} ${n === 1 ? one : many}`;

export const $ = selector => document.querySelector(selector);

// h creates an element, as in h("li.hit", {title, "--part": 0.5}, "text"). Text is never parsed as
// HTML.
export function h(spec, attributes = {}, ...children) {
  const [tag, ...classes] = spec.split("."), el = document.createElement(tag);
  el.className = classes.join(" ");
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("--")) el.style.setProperty(name, value); else el.setAttribute(name, value);
  }
  el.append(...children.flat());
  return el;
}

// put sets an element's text only if the text has changed, so that screen readers do not announce
// it again.
export function put(el, text) { if (el.textContent !== String(text)) el.textContent = text; }
