// The three tiers of a stream with their sizes: Redis, the archive, the bucket.
import { h, plural, bytes, moment, renew } from "./lib.js";
import { poll } from "./log.js";

export const TIERS = ["Redis", "Archive", "Bucket"];

// tierCells returns the content of one cell for each of TIERS. The stream screen omits the counts,
// because its timeline shows more recent counts.
export function tierCells({ redis, archive, bucket, gaps = [] }, withCounts) {
  const cell = (t, unit, size, ...notes) => !t ? [h("span.muted", {}, "not configured")] : [
    h("b", {}, t.bytes >= 0 ? size(bytes(t.bytes)) : t.count ? "size unknown" : "empty"),
    [t.error, withCounts && (t.count < 0 ? "count unknown" : (t.over ? "≤ " : "") + plural(t.count, unit)), t.count && t.to && `${t.from ? moment(t.from) : "up"} to ${moment(t.to)}`, ...notes].filter(Boolean).map(note => h("small", {}, note)),
  ];
  return [
    cell(redis, "record", size => `about ${size}`),
    cell(archive, "record", size => `${size} for all streams`, ...gaps.map(([from, to]) => h("span.state.bad", {}, `lost: ${moment(from)} to ${moment(to)}`))),
    cell(bucket, "object", size => size),
  ];
}

export function tierPanel(stream) {
  const el = h("dl.panel.card.tiers", { "aria-label": "Storage tiers" });
  const show = cells => renew(el, TIERS.map((name, i) => h("div", {}, h("dt", {}, name), h("dd", {}, cells?.[i] ?? "unknown"))));
  show();
  poll(el, "tiers", () => ({ stream }), reply => show(reply?.streams[0] && tierCells(reply.streams[0])));
  return el;
}
