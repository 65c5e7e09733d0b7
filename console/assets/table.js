import { h } from "./lib.js";

// table creates a table. In a heading, # marks a numeric column and ~ a column that is hidden on
// phones.
export function table(heads, body) {
  return h("div.scroll", {}, h("table", {}, h("thead", {}, h("tr", {}, heads.map(t =>
    h("th" + (t.includes("#") ? ".n" : "") + (t.includes("~") ? ".wide" : ""), { scope: "col" }, t.replace(/[#~]/g, "") || h("span.sr", {}, "Action"))))), body));
}
