// The drawing: one time axis for a log. Bars are records; their colour says whether
// the archive has them. A line below says what Redis keeps. Each group has a lane,
// and the length of its line is its lag.
//
//   const t = new Timeline({ span: 15 * 60e3, onselect(from, to) {}, href: group => url });
//   parent.append(t.el);  t.update(frame);   // frame: see Log.frame in log.js
import { h, $, put, num, plural, span, clock, calm } from "./lib.js";

const LANES = 6; // more groups than this: those that need a look, and one line for the rest
const RIGHT = 10; // px that stay free right of "now", for the markers

const ZONES = 400; // px that the two sums above the bars need

let inks = {};

export class Timeline {
  constructor(o) {
    Object.assign(this, { span: 15 * 60e3, height: 124, href: null, onselect: null, only: null, all: false }, o);
    this.top = 1;
    this.canvas = h("canvas", { "aria-hidden": "true" });
    this.summary = h("p.sr");
    this.marks = h("ol.marks", { "aria-label": "What happened" });
    this.archived = h("span.zone.archived");
    this.alone = h("span.zone.alone");
    this.edge = h("div.edge", {}, h("span", {}, "archived up to here"));
    this.redis = h("div.redis", {}, h("span"));
    this.range = h("div.range", { hidden: true }, this.handle("from"), this.handle("to"));
    this.plot = h("div.plot", {}, this.canvas, this.edge, this.range);
    this.lanes = h("ol.lanes", { "aria-label": "Groups" });
    this.el = h("div.timeline", { role: "group", "aria-label": "Time axis of the log" },
      this.summary, this.marks, h("div.zones", {}, this.archived, this.alone), this.plot, this.redis, this.lanes);
    if (this.onselect) this.drag();
    new ResizeObserver(() => { this.width = 0; }).observe(this.plot);
  }

  // update takes a frame, at most four a second. The drawing runs by itself in between,
  // no oftener than something moves by half a pixel, and ends when it leaves the page.
  update(frame) {
    if (frame.now !== this.frame?.now) {
      this.last = this.frame ? this.glide() : frame.now;
      this.arrived = performance.now();
    }
    this.frame = frame;
    if (!this.running) { this.running = true; this.run(); }
  }
  run() {
    if (!this.el.isConnected) { this.running = false; return; }
    this.moving = false;
    this.draw();
    const wait = calm.matches ? 1000 : this.moving ? 16 : Math.min(250, Math.max(30, this.span / this.width / 2));
    setTimeout(() => requestAnimationFrame(() => this.run()), wait);
  }

  // The axis runs one frame behind, so that it glides between two of them. While the
  // records of a range are shown it stands still.
  glide() {
    const part = calm.matches ? 1 : Math.min(1, (performance.now() - this.arrived) / 250);
    return this.picked?.end ?? this.last + part * (this.frame.now - this.last);
  }
  x(t) { return (t - this.end + this.span) / this.span * this.width; }
  at(x) { return this.end - this.span + Math.min(1, Math.max(0, x / this.width)) * this.span; }

  // ease lets an edge slide to where it is now.
  ease(name, t) {
    const near = Math.abs(t - (this[name] ?? t)) < 500 || calm.matches;
    this.moving ||= !near;
    return (this[name] = near ? t : this[name] + (t - this[name]) * .2);
  }

  draw() {
    this.width ||= this.canvas.clientWidth - RIGHT; // read once: a read after a write costs a layout
    this.end = this.glide();
    const f = this.frame, begin = this.end - this.span, clamp = t => Math.min(this.width, Math.max(0, this.x(t)));
    const edge = f.archive ? clamp(this.ease("edgeAt", f.archive.edge)) : 0;
    this.bars(f, begin, edge);

    const alone = f.total - (f.archive?.count ?? f.total - f.redis.count);
    put(this.archived, f.archive ? `Archived ${num(f.archive.count)}` : "No archive: records trimmed from Redis are gone");
    this.archived.classList.toggle("none", !f.archive);
    put(this.alone, `Only in Redis ${num(alone)}`);
    this.edge.hidden = !f.archive?.count;
    this.edge.firstChild.hidden = edge < ZONES; // no room beside the two sums
    this.edge.style.translate = `${edge}px`;
    this.edge.classList.toggle("right", edge < this.width / 2);
    const from = clamp(this.ease("redisFrom", f.redis.from));
    this.redis.style.setProperty("--from", `${from}px`);
    put(this.redis.firstChild, `Redis keeps ${num(f.redis.count)}`);
    this.redis.classList.toggle("right", from > this.width * .6);

    this.drawMarks(f.marks.filter(m => m.t > begin && m.t <= this.end));
    this.drawLanes(f, clamp);
    if (this.picked) this.drawRange();
    this.describe(f, alone);
  }

  // strip draws the bars alone, for a list of many streams.
  strip(frame) {
    Object.assign(this, { frame, end: frame.now, small: true });
    this.width ||= this.canvas.clientWidth;
    const begin = frame.now - this.span, x = t => Math.max(0, (t - begin) / this.span * this.width);
    this.bars(frame, begin, frame.archive ? x(frame.archive.edge) : 0);
  }

  bars(f, begin, edge) {
    const { canvas, height } = this, ratio = devicePixelRatio || 1, w = this.width + (this.small ? 0 : RIGHT);
    if (canvas.width !== Math.round(w * ratio) || canvas.height !== height * ratio) {
      canvas.width = Math.round(w * ratio); canvas.height = height * ratio;
    }
    const c = canvas.getContext("2d"), base = this.small ? height - 1 : height - 18;
    c.setTransform(ratio, 0, 0, ratio, 0, 0);
    c.clearRect(0, 0, w, height);

    // Bars stand on multiples of their own width in time, so that they glide and never flicker.
    const wide = Math.ceil(this.span * 5 / this.width / f.step) * f.step, bars = [];
    const sum = t => f.sums[Math.min(f.sums.length - 1, Math.max(0, Math.round((t - f.start) / f.step)))];
    for (let t = Math.floor(begin / wide) * wide; t < this.end; t += wide) bars.push([t, Math.max(0, sum(Math.min(t + wide, this.end)) - sum(t))]);
    // A burst must not flatten all else: what is far above the usual is drawn as a cut bar.
    const full = bars.map(b => b[1]).filter(Boolean).sort((a, b) => a - b), usual = full[Math.floor(full.length * .95)] ?? 0;
    const most = Math.max(1, Math.min(usual * 1.5, Math.max(...bars.map(b => b[1]))));
    this.top += (most - this.top) * (this.drawn === this.span ? .15 : 1);
    this.drawn = this.span;
    const px = wide / this.span * this.width;
    const fill = (token, left, right) => {
      c.save(); c.beginPath(); c.rect(left, 0, right - left, height); c.clip();
      c.fillStyle = this.ink(token);
      for (const [t, n] of bars) {
        const tall = n && Math.max(2, Math.min(1, n / this.top) * (base - (this.small ? 1 : 8)));
        c.fillRect(this.x(t), base - tall, px - 1, tall);
        if (n > this.top * 1.2) c.clearRect(this.x(t), base - tall + 7, px, 3);
      }
      c.restore();
    };
    fill("--archive", 0, edge);
    const kept = f.archive ? edge : Math.max(0, this.x(f.redis.from));
    c.globalAlpha = .35; fill("--control", 0, f.archive ? 0 : kept); c.globalAlpha = 1; // trimmed, in no archive
    fill("--live", kept, this.width);

    c.fillStyle = this.ink("--control"); c.fillRect(0, base, this.width, 1);
    if (this.small) return;
    c.fillStyle = this.ink("--muted"); c.font = `11px ${this.font ??= getComputedStyle(canvas).fontFamily}`;
    const steps = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600].map(s => s * 1e3);
    const step = steps.find(s => s / this.span * this.width > 84) ?? 3600e3;
    for (let t = Math.ceil(begin / step) * step; t < this.end; t += step) {
      const x = this.x(t), text = step < 60e3 ? clock(t) : clock(t).slice(0, 5), half = c.measureText(text).width / 2;
      if (x > half && x < this.width - half - 34) c.fillText(text, x - half, height - 4);
    }
    const now = this.picked ? clock(this.end).slice(0, 5) : "now";
    c.fillStyle = this.ink("--text"); c.fillText(now, this.width - c.measureText(now).width, height - 4);
  }

  // ink resolves a colour token for all canvases, once a second.
  ink(token) {
    const age = Math.floor(performance.now() / 1000);
    if (inks.age !== age) inks = { age };
    return inks[token] ??= (this.canvas.style.color = `var(${token})`, getComputedStyle(this.canvas).color);
  }

  // A mark is a tick with a word, if there is room up to the next tick. A click shows the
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
    return h("li", { title: `${clock(t)} ${text}` }, this.onselect ? h("button", { type: "button", onclick: around }, text) : h("span", {}, text));
  }

  drawLanes(f, clamp) {
    let groups = this.only ? f.groups.filter(g => g.name === this.only) : f.groups, rest = 0;
    if (groups.length > LANES && !this.all) {
      const worst = [...groups].sort((a, b) => trouble(b) - trouble(a) || b.lag - a.lag).slice(0, LANES - 1);
      rest = groups.length - worst.length;
      // The order of the lanes changes only with their members: nothing jumps under the pointer.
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
      put(this.lanes.lastChild.firstChild, `${num(rest)} more groups, ${late ? `${late} of them behind` : "all up to date"}. Show all`);
    }
  }

  describe(f, alone) {
    if (f.now - (this.described ?? 0) < 10e3) return;
    this.described = f.now;
    put(this.summary, `${f.archive ? `${num(f.archive.count)} records archived, ` : "No archive, "}${num(alone)} only in Redis. `
      + f.groups.slice(0, LANES).map(g => `${g.name}: ${says(g)[1]}`).join("; ") + ".");
  }

  // Selecting a range, with a pointer or with the arrow keys on its two handles.
  select(from, to, done = true) {
    if (from == null) { this.picked = null; this.range.hidden = true; }
    else this.picked = { from: Math.min(from, to), to: Math.max(from, to), end: this.end };
    this.draw();
    if (done) this.onselect?.(this.picked?.from, this.picked?.to);
  }
  drawRange() {
    const { from, to } = this.picked, left = this.x(from);
    this.range.hidden = false;
    this.range.style.translate = `${left}px`;
    this.range.style.width = `${this.x(to) - left}px`;
    for (const [i, t] of [from, to].entries()) {
      const b = this.range.children[i];
      b.setAttribute("aria-valuenow", Math.round(t)); b.setAttribute("aria-valuetext", clock(t));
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
        if (grip < 0 && tiny) this.select(null); else this.select(first, where(u));
      };
    };
  }
}

// trouble ranks what an operator has to look at first.
export const trouble = g => !g.known ? 3 : g.down ? 2 : g.paused || g.dead || g.behind > 10e3 ? 1 : 0;

// says puts the condition of a group into words: [level, text].
export function says(g) {
  if (!g.known) return ["unknown", `unknown: ${g.why}`];
  const late = g.behind > 2e3 || g.lag && (g.down || g.paused) ? `${g.why ? "≥ " : ""}${num(g.lag)} behind, ${span(g.behind)}` : "up to date";
  if (g.down) return ["bad", `${g.members?.length ? "no reply" : "no member"}, ${late}`];
  if (g.paused) return ["warn", `paused, ${late}`];
  if (g.dead) return ["warn", `${late}, ${plural(g.dead, "dead letter")}`];
  return [g.behind > 10e3 ? "warn" : "", late];
}
