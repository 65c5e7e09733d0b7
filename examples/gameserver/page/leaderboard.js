// The leaderboard, which shows the players who have won the most coins in all rounds.
import { $, h, put, me, called, plural } from "./shared.js";
import { ask } from "./server.js";

let requests = 0;

export async function refreshLeaderboard() {
  const request = ++requests;
  const [rows, player] = await Promise.all([ask("GET", "leaderboard"), ask("GET", `players/${me}`)]);
  if (request !== requests) return; // a later request has newer data
  $("#leaderboard").hidden = rows.length === 0;
  put($("#coins"), `You have ${plural(player.coins, "coin", "coins")}`);
  $("#leaderboard ol").replaceChildren(...rows.map((row, i) =>
    h(row.player === me ? "li.you" : "li", {}, h("span", {}, `${i + 1}. ${called(row.player)}`), h("b", {}, row.coins))));
}
