// Communication with the server: live updates as server-sent events, polling and actions.

const KEEP = 16 * 60e3; // ms of history: a little more than the list of streams shows
const SILENCE = 75e3; // ms without an event after which a connection is dead, as after a change of network

// Log accumulates the frames (incremental updates) of one stream. frame() returns the input for a
// Timeline.
export class Log {
  constructor(name) { Object.assign(this, { name, sums: [], first: 0, step: 0, marks: [], newest: [], seen: [] }); }
  // take merges a frame from the server. Overlapping samples are overwritten, and a missing sample
  // takes the value of the previous one.
  take(f) {
    if (this.step !== f.step) Object.assign(this, { sums: [], step: f.step });
    if (!this.sums.length) this.first = f.first;
    f.sums.forEach((sum, i) => {
      const at = f.first + i - this.first;
      while (this.sums.length < at) this.sums.push(this.sums.at(-1) ?? sum);
      if (at >= 0) this.sums[at] = sum;
    });
    const old = this.sums.length - KEEP / this.step;
    if (old > 200) { this.sums.splice(0, old); this.first += old; }
    const marks = (f.marks ?? []).filter(m => !this.marks.some(known => known.t === m.t && known.text === m.text));
    if (marks.length) this.marks = [...this.marks, ...marks].slice(-200);
    Object.assign(this, { now: f.now, archive: f.archive, redis: f.redis, groups: f.groups });
    if (f.kept) this.newest = this.newest.filter(r => f.kept.includes(r.id)); // the others have left the log
    if (f.newest) {
      this.newest = [...f.newest, ...this.newest.filter(r => !f.newest.some(n => n.id === r.id))].slice(0, 40);
      this.seen = [...this.seen, [f.now, f.newest.length]];
    }
    this.seen = this.seen.filter(([t]) => t > f.now - 10e3);
  }

  // between counts the records that were appended from one moment to another.
  between(from, to) {
    const sum = t => this.sums[Math.min(this.sums.length - 1, Math.max(0, Math.round(t / this.step) - this.first))] ?? 0;
    return Math.max(0, sum(to) - sum(from));
  }
  get rate() { return this.sums.length < 2 || this.redis.count < 0 ? null : this.between(this.now - 10e3, this.now) / Math.min(10, (this.sums.length - 1) * this.step / 1000); }

  // every is n if the live list shows one record in n.
  get every() {
    if (this.seen.length < 2) return 1;
    const shown = this.seen.slice(1).reduce((n, s) => n + s[1], 0);
    return Math.max(1, Math.round(this.between(this.seen[0][0], this.now) / Math.max(1, shown)));
  }

  frame() {
    const { now, step, sums, marks, archive, redis } = this;
    return { now, step, sums, marks, archive, redis, start: this.first * step, groups: this.groups?.map(g => {
      const late = g.known && g.oldest && g.behind > 2e3; // a lag of under two seconds is normal processing
      return { ...g, at: late ? g.oldest : now, behind: late ? now - g.oldest : g.behind };
    }) };
  }
}

// connect subscribes to live updates until close() is called on its result. on holds a callback for
// each event name, and lost(since) for a broken connection. The browser reconnects automatically.
export function connect(base, stream, on) {
  let source, since = 0, reason, timer;
  const lost = () => { since ||= Date.now(); on.lost?.(since, reason); };
  const reopenIn = ms => { clearTimeout(timer); timer = setTimeout(() => { lost(); open(); }, ms); };
  const open = () => {
    let planned = false; // the server ends each response after a minute
    source?.close();
    reopenIn(SILENCE);
    source = new EventSource(`${base}live${stream ? `?stream=${encodeURIComponent(stream)}` : ""}`);
    for (const kind of ["frame", "streams", "server", "nodes"]) {
      source.addEventListener(kind, e => {
        reopenIn(SILENCE);
        if (since) { since = 0; reason = ""; on.lost?.(0); }
        on[kind]?.(JSON.parse(e.data));
      });
    }
    source.addEventListener("end", () => { planned = true; });
    source.onerror = () => {
      if (!planned) lost();
      planned = false;
      if (source.readyState !== EventSource.CLOSED) return;
      reopenIn(3000);
      // An EventSource hides the reason, such as a stream that is not open.
      fetch(source.url).then(async reply => { if (reply.ok) reply.body.cancel(); else { reason = await reply.text(); lost(); } }).catch(() => {});
    };
  };
  open();
  return { close() { on = {}; clearTimeout(timer); source.close(); } };
}

// ask fetches a response, or throws an Error with the server's message.
export async function ask(path, options) {
  const answer = await fetch(path, options);
  if (!answer.ok) throw new Error((await answer.text()).trim() || `HTTP ${answer.status}`);
  return answer.json();
}

// act performs an action and returns the server's message. mayChange is false in a read-only
// console.
export const act = action => ask("act", { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(action) }).then(answer => answer.text);
export const mayChange = "change" in document.body.dataset;

// poll repeatedly requests path with query() while el is visible, and calls show(reply, query).
// reply is null after an error. Between requests it waits at least as long as the last request
// took. It returns a function that triggers the next request early.
export function poll(el, path, query, show, rest = () => 2000) {
  let timer = setTimeout(run), running, again;
  async function run() {
    if (!el.isConnected || (again = running)) return;
    clearTimeout(timer);
    const began = performance.now(), asked = query();
    running = true;
    if (!document.hidden) show(await ask(`${path}?${new URLSearchParams(asked)}`).catch(() => null), asked);
    running = false;
    timer = setTimeout(run, again ? 0 : Math.max(rest(), performance.now() - began));
  }
  return run;
}
