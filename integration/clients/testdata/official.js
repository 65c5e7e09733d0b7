// This file continues the snippet "Append from Node.js" of docs/develop/clients.md.
import assert from "node:assert/strict"
import { once } from "node:events"
import { stream } from "@durable-streams/client"

// The server is killed once it has confirmed the next append, and the reply is lost.
const realFetch = fetch
globalThis.fetch = async (...request) => {
  globalThis.fetch = realFetch
  await realFetch(...request)
  console.log("kill")
  await once(process.stdin, "data")
  throw new TypeError("fetch failed")
}

// The events fill several pages.
const numbers = Array.from({ length: 3000 }, (_, n) => n)
await append(numbers.map((n) => ({ n, text: "x".repeat(500) })))

for (const options of [{ live: false }, {}, { params: { page: "true" } }]) {
  const records = await (await stream({ url, ...options })).json()
  assert.deepEqual(records.map(({ data }) => data.event ?? data.n), ["placed", "paid", ...numbers], JSON.stringify(options))
}
process.exit(0)
