// The timeline of a stream. Bars count records, and their colour shows whether the records are
// archived. A line below the bars shows the range stored in Redis. Each consumer group has a row,
// called a lane, with a line whose length is the group's lag.
//
//   const t = new Timeline({ stream, span: 15 * 60e3, onselect() {}, oncounts(counts) {}, href: group => url });
//   parent.append(t.el);  t.update(frame);   // frame: see Log.frame in log.js
import { h, $, put, num, plural, span, clock, day, moment, zone, counted, calm, MINUTE, HOUR, DAY } from "./lib.js";
import { poll } from "./log.js";

const LANES = 6; // with more groups, show the least healthy ones and summarize the rest
const RIGHT = 10; // px that stay free right of "now", for the markers

const ZONES = 400; // px that the two sums above the bars need

// The widths of bars, and the distances of labels, in ms.
const STEPS = [[1, [10, 50, 250, 500]], [1e3, [1, 2, 5, 10, 15, 30]], [MINUTE, [1, 2, 5, 10, 15, 30]], [HOUR, [1, 2, 3, 6, 12]], [DAY, [1, 2, 7, 14, 30, 61, 122, 365]]]
  .flatMap(([unit, list]) => list.map(n => n * unit));
const roundDown = (t, step) => Math.floor((t + zone(t)) / step) * step - zone(t);

let inks = {};

export class Timeline {
  constructor(o) {
    Object.assign(this, { span: 15 * 60e3, height: 124, href: null, onselect: null, only: null, all: false, base: "", more: 0 }, o);
    this.top = 1;
    this.canvas = h("canvas", { "aria-hidden": "true" });
    this.summary = h("p.sr");
    this.marks = h("ol.marks", { "aria-label": "Recent notices" });
    this.archived = h("span.zone.archived");
    this.alone = h("span.zone.alone");
    this.progress = h("span.grow");
    this.countOn = h("button", { type: "button", hidden: true, onclick: () => { this.more++; this.recount(); } }, "Count older records");
    this.edge = h("div.edge", {}, h("span", {}, "archived up to here"));
    this.redis = h("div.redis", {}, h("span"));
    this.range = h("div.range", { hidden: true }, this.handle("from"), this.handle("to"));
    this.plot = h("div.plot", {}, this.canvas, this.edge, this.range);
    this.lanes = h("ol.lanes", { "aria-label": "Consumer groups" });
    this.el = h("div.timeline", { hidden: true, role: "group", "aria-label": "Stream timeline" },
      this.summary, this.marks, h("div.zones", {}, this.archived, this.alone), this.plot, this.redis, h("p.counting", {}, this.progress, this.countOn), this.lanes);
    if (this.onselect) this.drag();
    new ResizeObserver(() => { this.width = Math.max(0, this.canvas.clientWidth - RIGHT); }).observe(this.plot);
  }

  // update accepts a frame, up to four times a second. Between frames the timeline animates itself,
  // redrawing at most once per half pixel of movement, until it is removed from the page.
  update(frame) {
    if (frame.now !== this.frame?.now) {
      this.last = this.frame ? this.glide() : frame.now;
      this.arrived = performance.now();
    }
    this.frame = frame;
    this.el.hidden = false;
    if (!this.running) { this.running = true; this.run(); }
    this.recount ??= poll(this.el, `${this.base}counts`, () => this.query(), (reply, query) => {
      this.counts = reply && { ...query, ...reply };
      if (this.el.isConnected) this.draw();
      this.oncounts?.(this.counts);
    }, () => this.counts?.state === "counting" ? 0 : this.span <= MINUTE && !this.picked ? 400 : 1500);
  }

  // query returns the parameters for counting the bars and the selected range. Bars are aligned to
  // multiples of their width, so that they scroll smoothly and the server counts each bar only
  // once.
  query() {
    const step = this.step(5), start = Math.max(0, roundDown(this.end - this.span, step));
    return { stream: this.stream, start, step, bars: Math.ceil((this.end - start) / step) + (this.picked ? 0 : 2), more: this.more, ...this.window };
  }
  step(px) { return STEPS.find(s => s / this.span * this.width >= px) ?? STEPS.at(-1); }
  get window() {
    const iso = t => new Date(Math.round(t)).toISOString();
    return this.picked ? { from: iso(this.picked.from), to: iso(this.picked.to) } : {};
  }

  run() {
    if (!this.el.isConnected) { this.running = false; return; }
    this.moving = false;
    this.draw();
    const wait = calm.matches ? 1000 : this.moving ? 16 : Math.min(250, Math.max(30, this.span / this.width / 2));
    setTimeout(() => requestAnimationFrame(() => this.run()), wait);
  }

  // The axis lags by one frame so that it can interpolate between frames. It stops scrolling while
  // the records of a range are shown.
  glide() {
    const part = calm.matches ? 1 : Math.min(1, (performance.now() - this.arrived) / 250);
    return this.picked?.end ?? this.last + part * (this.frame.now - this.last);
  }
  x(t) { return (t - this.end + this.span) / this.span * this.width; }
  at(x) { return this.end - this.span + Math.min(1, Math.max(0, x / this.width)) * this.span; }

  // ease animates a boundary toward the time t.
  ease(name, t) {
    const near = Math.abs(t - (this[name] ?? t)) < 500 || calm.matches;
    this.moving ||= !near;
    return (this[name] = near ? t : this[name] + (t - this[name]) * .2);
  }

  draw() {
    this.width ||= this.canvas.clientWidth - RIGHT; // read once: a read after a write costs a layout
    this.end = this.glide();
    const f = this.frame, begin = this.end - this.span, clamp = t => Math.min(this.width, Math.max(0, this.x(t)));
    const counts = this.counts, edgeAt = counts?.live.exact && !counts.live.n ? f.now : counts?.edgeAt ?? 0;
    const edge = f.archive && counts?.edgeAt ? clamp(this.ease("edgeAt", edgeAt)) : 0;
    this.bars(counts?.step === this.step(5) ? counts : null, begin, edge);

    put(this.archived, f.archive ? `Archived ${counted(counts?.archived)}` : "No archive is configured in this process");
    this.archived.classList.toggle("none", !f.archive);
    put(this.alone, `${f.archive ? "Only in" : "In"} Redis ${counted(counts?.live)}`);
    put(this.progress, { counting: "Counting, newest first…", limit: "Older records have not been counted yet.", failed: `The count is incomplete: ${counts?.error}` }[counts?.state] ?? "");
    this.progress.parentNode.hidden = !this.progress.textContent;
    this.countOn.hidden = counts?.state !== "limit";
    const past = this.picked && this.end < f.now;
    this.edge.hidden = !f.archive || edgeAt < begin || past && edgeAt > this.end;
    this.edge.firstChild.hidden = edge < ZONES; // no room beside the two sums
    this.edge.style.translate = `${edge}px`;
    this.edge.classList.toggle("right", edge < this.width / 2);
    const from = clamp(this.ease("redisFrom", f.redis.from));
    this.redis.style.setProperty("--from", `${from}px`);
    put(this.redis.firstChild, `${plural(f.redis.count, "record")} in Redis`);
    this.redis.classList.toggle("away", Boolean(f.redis.count < 0 || past && f.redis.from > this.end));
    this.redis.classList.toggle("right", from > this.width * .6);

    this.drawMarks(f.marks.filter(m => m.t > begin && m.t <= this.end));
    if (f.groups) this.drawLanes(f, clamp);
    if (this.picked) this.drawRange();
    this.describe(f);
  }

  // strip draws the bars alone, for a list of many streams. They are samples of the appends.
  strip(frame) {
    Object.assign(this, { frame, end: frame.now, small: true });
    this.width ||= this.canvas.clientWidth;
    const begin = frame.now - this.span, x = t => Math.max(0, (t - begin) / this.span * this.width);
    const step = this.step(3), start = roundDown(begin, step), bars = [];
    const sum = t => frame.sums[Math.min(frame.sums.length - 1, Math.max(0, Math.round((t - frame.start) / frame.step)))] ?? 0;
    for (let t = start; t < this.end; t += step) bars.push(t + step <= frame.start ? -1 : Math.max(0, sum(t + step) - sum(t)));
    this.bars({ start, step, bars }, begin, frame.archive ? x(frame.archive.edge) : 0);
  }

  // bars draws counts {start, step, bars}. A time that is not counted is grey.
  bars(counts, begin, edge) {
    const { canvas, height } = this, ratio = devicePixelRatio || 1, w = this.width + (this.small ? 0 : RIGHT);
    if (canvas.width !== Math.round(w * ratio) || canvas.height !== height * ratio) {
      canvas.width = Math.round(w * ratio); canvas.height = height * ratio;
    }
    const c = canvas.getContext("2d"), base = this.small ? height - 1 : height - 18;
    c.setTransform(ratio, 0, 0, ratio, 0, 0);
    c.clearRect(0, 0, w, height);

    const wide = counts?.step ?? this.span, all = counts?.bars.map((n, i) => [counts.start + i * wide, n]) ?? [[begin, -1]];
    const bars = all.filter(([t, n]) => n > 0 && t < this.end);
    // Clip outliers, so that one burst does not flatten all other bars.
    const full = bars.map(b => b[1]).filter(Boolean).sort((a, b) => a - b), usual = full[Math.floor(full.length * .95)] ?? 0;
    const most = Math.max(1, Math.min(usual * 1.5, Math.max(...bars.map(b => b[1]))));
    this.top += (most - this.top) * (this.drawn === wide && !calm.matches && !this.picked && most < 2 * this.top ? .15 : 1);
    this.drawn = wide;
    const px = wide / this.span * this.width;
    const fill = (token, left, right) => {
      c.save(); c.beginPath(); c.rect(left, 0, right - left, height); c.clip();
      c.fillStyle = this.ink(token);
      for (const [t, n] of bars) {
        const tall = n && Math.max(2, Math.min(1, n / this.top) * (base - (this.small ? 1 : 8)));
        c.fillRect(Math.min(this.x(t), this.width - 2), base - tall, px - 1, tall);
        if (n > this.top * 1.2) c.clearRect(this.x(t), base - tall + 7, px, 3);
      }
      c.restore();
    };
    c.fillStyle = this.ink("--sunken");
    for (const [t, n] of all) if (n < 0 && t < this.end) c.fillRect(this.x(t), 0, px + 1, base);
    fill("--archive", 0, edge);
    fill("--live", edge, this.width);

    c.fillStyle = this.ink("--control"); c.fillRect(0, base, this.width, 1);
    if (this.small) return;
    c.fillStyle = this.ink("--muted"); c.font = `11px ${this.font ??= getComputedStyle(canvas).fontFamily}`;
    const step = Math.max(1e3, this.step(84)), now = this.picked ? moment(this.end - 1).slice(0, -3) : "now";
    for (let next = begin; next < this.end + step; next += step) {
      const t = roundDown(next, step), time = clock(t), text = step >= DAY || time === "00:00:00" ? day(t + HOUR) : step < MINUTE ? time : time.slice(0, 5);
      const x = this.x(t), half = c.measureText(text).width / 2;
      if (x > half && x < this.width - half - c.measureText(now).width - 12) c.fillText(text, x - half, height - 4);
    }
    c.fillStyle = this.ink("--text"); c.fillText(now, this.width - c.measureText(now).width, height - 4);
  }

  // ink resolves a colour token for all canvases, once a second.
  ink(token) {
    const age = Math.floor(performance.now() / 1000);
    if (inks.age !== age) inks = { age };
    return inks[token] ??= (this.canvas.style.color = `var(${token})`, getComputedStyle(this.canvas).color);
  }

  // drawMarks draws each mark as a tick, with its label if there is room. Clicking a mark shows the
  // records around it.
  drawMarks(marks) {
    let free = Infinity;
    const kids = [...marks].reverse().map(m => {
      const el = (m.el ??= this.markFor(m)), x = this.x(m.t);
      const width = m.text.length * 6 + 14;
      const left = x + width > this.width;
      el.classList.toggle("left", left);
      el.classList.toggle("short", left ? x > free || x - width < 0 : x + width > free);
      el.classList.toggle("bad", m.kind === "bad");
      el.style.translate = `${x}px`;
      free = left ? x - width : x;
      return el;
    }).reverse();
    if (kids.length !== this.marks.children.length || kids.some((k, i) => k !== this.marks.children[i])) this.marks.replaceChildren(...kids);
  }

  markFor({ t, text }) {
    const around = () => this.select(t - this.span / 60, Math.min(t + this.span / 60, this.end));
    return h("li", { title: `${moment(t)} ${text}` }, this.onselect ? h("button", { type: "button", onclick: around }, text) : h("span", {}, text));
  }

  drawLanes(f, clamp) {
    let groups = this.only ? f.groups.filter(g => g.name === this.only) : f.groups, rest = 0;
    if (groups.length > LANES && !this.all) {
      const worst = [...groups].sort((a, b) => trouble(b) - trouble(a) || b.lag - a.lag).slice(0, LANES - 1);
      rest = groups.length - worst.length;
      // Keep the original order, so that lanes do not jump under the pointer.
      groups = groups.filter(g => worst.includes(g));
    }
    const key = groups.map(g => g.name).join() + rest;
    if (key !== this.key) {
      this.key = key;
      this.lanes.replaceChildren(...groups.map(g => h("li", {},
        h(this.href ? "a" : "span", this.href ? { href: this.href(g.name) } : {}, h("b", {}, g.name), h("span.state")), h("i"))),
        rest ? h("li.rest", {}, h("button.quiet", { type: "button", onclick: () => { this.all = true; this.draw(); } }, "")) : "");
    }
    groups.forEach((g, i) => {
      const li = this.lanes.children[i], state = $(".state", li), [level, text] = says(g);
      put(state, text);
      state.className = `state ${level}`;
      li.className = level;
      li.style.setProperty("--from", `${g.known ? clamp(g.at) : 0}px`);
    });
    if (rest) {
      const others = f.groups.filter(g => !groups.includes(g)), late = others.filter(g => trouble(g)).length;
      put(this.lanes.lastChild.firstChild, `${num(rest)} more groups, ${late ? `${late} needing attention` : "all healthy"}. Show all`);
    }
  }

  describe(f) {
    if (!f.groups || !this.counts || f.now - (this.described ?? 0) < 10e3) return;
    this.described = f.now;
    put(this.summary, `${this.archived.textContent}. ${this.alone.textContent}. `
      + f.groups.slice(0, LANES).map(g => `${g.name}: ${says(g)[1]}`).join("; ") + ".");
  }

  // show fits the axis to a range, both ends included, and selects it.
  show(from, to) {
    Object.assign(this, { span: Math.max(1e3, to + 1 - from), end: to + 1 });
    this.select(from, to);
  }

  // Selecting a range, with a pointer or with the arrow keys on its two handles.
  select(from, to, done = true) {
    if (from == null) { this.picked = null; this.range.hidden = true; }
    else this.picked = { from: Math.min(from, to), to: Math.max(from, to), end: this.end };
    this.draw();
    if (done) { this.onselect?.(); this.recount(); }
  }
  get whole() { return this.picked.to - this.picked.from > this.span * .99; }
  drawRange() {
    const { from, to } = this.picked, left = this.x(from);
    this.range.hidden = false;
    this.range.classList.toggle("whole", this.whole);
    this.range.style.translate = `${left}px`;
    this.range.style.width = `${this.x(to) - left}px`;
    for (const [i, t] of [from, to].entries()) {
      const b = this.range.children[i];
      b.setAttribute("aria-valuenow", Math.round(t)); b.setAttribute("aria-valuetext", moment(t));
      b.setAttribute("aria-valuemin", Math.round(this.end - this.span)); b.setAttribute("aria-valuemax", Math.round(this.end));
    }
  }
  handle(which) {
    return h("button", { type: "button", role: "slider", "aria-label": which === "from" ? "Start of the range" : "End of the range", onkeydown: e => {
      const by = { ArrowLeft: -1, ArrowRight: 1, PageDown: -10, PageUp: 10 }[e.key];
      if (e.key === "Escape") this.select(null);
      if (!by) return;
      e.preventDefault();
      const p = { ...this.picked }, low = this.end - this.span;
      p[which] = Math.min(which === "from" ? p.to : this.end, Math.max(which === "from" ? low : p.from, p[which] + by * this.span / 200));
      this.select(p.from, p.to);
    } });
  }
  drag() {
    const where = e => this.at(e.clientX - this.plot.getBoundingClientRect().left);
    this.plot.classList.add("can");
    this.plot.onpointerdown = e => {
      if (e.button) return;
      const grip = [...this.range.children].indexOf(e.target), p = this.picked;
      const first = grip === 0 ? p.to : grip === 1 ? p.from : where(e);
      this.plot.setPointerCapture(e.pointerId);
      this.plot.onpointermove = m => this.select(first, where(m), false);
      this.plot.onpointerup = this.plot.onpointercancel = u => {
        this.plot.onpointermove = this.plot.onpointerup = this.plot.onpointercancel = null;
        const tiny = Math.abs(this.x(where(u)) - this.x(first)) < 4;
        if (grip < 0 && tiny) this.select(p?.from, p?.to); else this.select(first, where(u));
      };
    };
  }
}

// trouble ranks a group from 0 (healthy) to 3 (unknown lag).
export const trouble = g => !g.known ? 3 : g.down ? 2 : g.paused || g.dead || g.missed || g.behind > 10e3 ? 1 : 0;

// says describes the condition of a group as [level, text].
export function says(g) {
  if (!g.known) return ["unknown", `unknown: ${g.why}`];
  const late = g.behind > 2e3 || g.lag && (g.down || g.paused || g.why) ? `${g.why ? "≥ " : ""}${num(g.lag)} behind, ${g.oldest ? (g.why ? "≥ " : "") + span(g.behind) : "age unknown"}` : "up to date";
  const dead = g.dead ? `, ${g.deadExact ? "" : "≥ "}${plural(g.dead, "dead letter")}` : "";
  const missed = g.missed ? ", has missed records" : "";
  const notDue = g.delay ? `, ${g.notDueMore ? "≥ " : ""}${num(g.notDue ?? 0)} not due yet` : "";
  if (g.down) return ["bad", `${g.members.length ? "not responding" : "no active consumer"}, ${late}${notDue}${dead}${missed}`];
  return [trouble(g) ? "warn" : "", (g.paused ? "paused, " : "") + late + notDue + dead + missed];
}
