// Most conformance tests append text or bytes and expect to read back exactly that, whereas evtlog
// accepts JSON events and returns them inside records. translating wraps fetch to hide this
// difference: it sends such a body as a base64 JSON string, and unwraps the events in each reply.
// It leaves statuses and offsets unchanged, and changes only the headers that describe the body.
const json = "application/json"
const mediaOf = (headers) => headers.get("Content-Type")?.split(";")[0].trim().toLowerCase()

export function translating(fetch) {
  const types = new Map() // the content type of each stream, by path
  return async (url, options) => {
    const request = new Request(url, { ...options, duplex: "half" })
    const path = new URL(request.url).pathname, headers = new Headers(request.headers)
    if (request.method === "PUT" && !types.has(path)) types.set(path, mediaOf(headers) ?? "application/octet-stream")
    const type = types.get(path) ?? json
    let body = request.body && Buffer.from(await request.arrayBuffer())
    if (type !== json && mediaOf(headers) === type) {
      headers.set("Content-Type", json)
      body = body?.length ? JSON.stringify(body.toString("base64")) : null
    }
    return translateReply(await fetch(request.url, { method: request.method, headers, body, signal: options?.signal }), type)
  }
}

function eventsOf(records, type) {
  const events = JSON.parse(records).map((record) => record.data)
  return type === json ? JSON.stringify(events) : Buffer.concat(events.map((event) => Buffer.from(event, "base64")))
}

async function translateReply(reply, type) {
  const { status } = reply, headers = new Headers(reply.headers)
  if (mediaOf(headers) === "text/event-stream") {
    const body = reply.body.pipeThrough(new TextDecoderStream()).pipeThrough(translateEvents(type)).pipeThrough(new TextEncoderStream())
    return new Response(body, { status, headers })
  }
  if (mediaOf(headers) !== json) return reply
  const records = await reply.text()
  headers.set("Content-Type", type)
  headers.delete("Content-Length")
  return new Response(records ? eventsOf(records, type) : null, { status, headers })
}

function translateEvents(type) {
  let rest = ""
  const translate = (_, records) => eventsOf(records, type).toString().split(/\r\n|\r|\n/).map((line) => "data:" + line).join("\n")
  return new TransformStream({
    transform(chunk, out) {
      const events = (rest + chunk).split("\n\n")
      rest = events.pop()
      out.enqueue(events.map((event) => event.replace(/^data:(\[[^\n]*)/m, translate) + "\n\n").join(""))
    },
  })
}
