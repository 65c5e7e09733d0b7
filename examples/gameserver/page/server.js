// The two ways to the server: requests, and announcements.

const pause = () => new Promise(done => setTimeout(done, 500));

// ask sends a request until the server has decided it. Each request of the game is safe to repeat.
// The result is null if the server refuses.
export async function ask(method, path, query = {}) {
  for (; ; await pause()) {
    try {
      const reply = await fetch(`${path}?${new URLSearchParams(query)}`, { method });
      if (reply.ok) return await reply.json();
      if (reply.status < 500) return null;
    } catch { /* The server is away, or the reply is lost. */ }
  }
}

// listen calls react with each announcement. An announcement comes at most once, so listen calls
// resume whenever one may be lost: after a new connection, and every five seconds, because a
// server can die between an append and its announcement.
export function listen(react, resume) {
  const page = document.body.dataset;
  const connect = () => {
    const source = new EventSource("announcements");
    source.onmessage = e => react(JSON.parse(e.data));
    source.onopen = () => { page.server = "here"; resume(); };
    source.onerror = () => { page.server = "away"; source.close(); pause().then(connect); };
  };
  const check = async () => { await resume(); setTimeout(check, 5000); };
  connect();
  setTimeout(check, 5000);
}
