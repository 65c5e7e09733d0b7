// What the game and the replay share. The small helpers are those of the console, which
// the game's server serves as well.
export * from "../console/assets/lib.js";

export const names = { "🍎": "apple", "🍋": "lemon", "🍇": "grapes", "🍉": "melon", "🍒": "cherries", "🥝": "kiwi", "🍍": "pineapple", "🥥": "coconut", "🌶": "chili", "🌽": "corn", "🍄": "mushroom", "🥕": "carrot" };
export const full = 600; // the score of the right code
export const show = e => e + "\ufe0f"; // else 🌶 is drawn as text on some systems
export const minutes = ms => `${Math.floor(ms / 60e3)}:${String(Math.floor(ms / 1000) % 60).padStart(2, "0")}`;
