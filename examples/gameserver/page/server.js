// Communication with the server: HTTP requests, and announcements as server-sent events.

const pause = () => new Promise(done => setTimeout(done, 500));

// ask sends a request and returns the JSON reply, or null if the server rejects the request. It
// retries after network and server errors, which is safe because all of the game's requests are
// idempotent.
export async function ask(method, path, query = {}) {
  for (; ; await pause()) {
    try {
      const reply = await fetch(`${path}?${new URLSearchParams(query)}`, { method });
      if (reply.ok) return await reply.json();
      if (reply.status < 500) return null;
    } catch { /* The server is down or the reply was lost, so retry. */ }
  }
}

// listen calls react for each announcement. Announcements can be lost, so listen calls resume after
// every reconnect. It also calls resume every five seconds, because a server can crash between
// appending an event and announcing it.
export function listen(react, resume) {
  const page = document.body.dataset;
  const connect = () => {
    const source = new EventSource("announcements");
    source.onmessage = e => react(JSON.parse(e.data));
    source.onopen = () => { page.server = "up"; resume(); };
    source.onerror = () => { page.server = "down"; source.close(); pause().then(connect); };
  };
  const check = async () => { await resume(); setTimeout(check, 5000); };
  connect();
  setTimeout(check, 5000);
}
