// The detail panel of a record: its storage tiers, its outcome in each group, and its JSON as a
// tree.
import { $, h, plural, day, clock, streamLink } from "./lib.js";
import { ask } from "./log.js";

// headline returns the type of a record, and its other values. Without a type, a value that names the event takes its place.
export function headline({ type, summary: pairs }) {
  if (type) return [type, pairs];
  const at = ["event", "type", "action", "kind"].map(name => pairs.findIndex(([k]) => k === name)).find(i => i >= 0);
  return [pairs[at]?.[1] ?? "", pairs.filter((_, i) => i !== at)];
}

export async function detail(stream, r) {
  const box = $("#detail"), pair = (name, value) => [h("dt", {}, name), h("dd", {}, value)];
  const facts = h("dl", {}, pair("ID", r.id), pair("Appended", `${day(r.at)} ${clock(r.at, 3)}`), pair("Writer number", r.writer)), rest = h("div");
  box.replaceChildren(h("div.head", {}, h("h1", { id: "detail-title" }, headline(r)[0] || r.id), h("span.grow"), h("button", { type: "button", onclick: () => box.close() }, "Close")), facts, rest);
  box.showModal();
  try {
    const { kept, key, groups, json } = await ask(`record?${new URLSearchParams({ stream, id: r.id })}`);
    facts.append(...pair("Stored in", kept));
    if (key) facts.append(...pair("Key", h("a", { href: streamLink(stream, { key }), title: "Show all records with this key", onclick: () => box.close() }, key)));
    if (groups) rest.append(h("h2", {}, "Consumer groups"), h("dl", {}, groups.map(([g, did]) => pair(g, h(/^(dead|pending,)/.test(did) ? "span.state.warn" : "span", {}, did)))));
    rest.append(h("h2", {}, "Record"), h("div.json", {}, branch(parse(json), 0)), h("details.raw", {}, h("summary", {}, "Raw JSON"), h("pre", {}, json)));
  } catch (e) {
    rest.append(h("p.muted", {}, e.message));
  }
}

// parse turns valid JSON into nodes {name, text, children} that keep the text of each value.
// JSON.parse would round large numbers and drop repeated members.
function parse(json) {
  const stack = [{ children: [] }];
  let name;
  for (const [text] of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s{}[\],:"]+/g)) {
    if (text === "}" || text === "]") stack.pop();
    else if (stack.at(-1).text === "{" && !name) name = text;
    else {
      const node = { name, text, children: text === "{" || text === "[" ? [] : null };
      stack.at(-1).children.push(node);
      if (node.children) stack.push(node);
      name = null;
    }
  }
  return stack[0].children[0];
}

// branch renders a JSON node. Deep or large nodes start collapsed, and are rendered when expanded.
function branch({ name, text, children }, depth) {
  const label = name && h("span.muted", {}, `${name.slice(1, -1)}: `), array = text === "[";
  if (!children?.length) return h("div", {}, label, h(text[0] === '"' ? "span" : "b", {}, !children ? text : array ? "[]" : "{}"));
  const el = h("details", { open: depth < 4 && children.length <= 24 }, h("summary", {}, label, h("span.muted", {}, array ? `[${plural(children.length, "item")}]` : `{${plural(children.length, "property", "properties")}}`)));
  el.ontoggle = () => { if (el.open && el.children.length === 1) for (const child of children) el.append(branch(child, depth + 1)); };
  el.ontoggle();
  return el;
}
