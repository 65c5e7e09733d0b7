// This file continues the snippet "Append from Node.js" of docs/develop/clients.md.
import assert from "node:assert/strict"
import { once } from "node:events"
import { stream } from "@durable-streams/client"

const events = (way, from, to, text) => Array.from({ length: to - from }, (_, i) => JSON.stringify({ way, n: from + i, text }))

async function restart(how) {
  console.log(how)
  await once(process.stdin, "data")
}

// After killAfter(n), the server is killed once it has confirmed n more appends, and the last reply is lost.
let repliesLeft = 0, kills = 0
const killAfter = (n) => { repliesLeft = n }
const realFetch = fetch
globalThis.fetch = async (...request) => {
  const reply = await realFetch(...request)
  if (reply.ok && --repliesLeft === 0) {
    kills++
    await restart("kill")
    throw new TypeError("fetch failed")
  }
  return reply
}

async function produce(name, options, batch) {
  const errors = []
  const producer = new IdempotentProducer(orders, name, { fetch: retrying, onError: (error) => errors.push(error.name), ...options })
  for (const event of batch) producer.append(event)
  await producer.flush()
  return errors
}

// The client batches concurrent appends. The second half of the events is sent during a restart.
await Promise.all(events("plain", 0, 600).map((event) => orders.append(event)))
await restart("stop")
await Promise.all(events("plain", 600, 1200).map((event) => orders.append(event)))

killAfter(2) // the request with 599 events
await Promise.all(events("keyed", 0, 600).map((event) => keyed.append(event)))

killAfter(20)
assert.deepEqual(await produce("pipelined", { maxBatchBytes: 200 }, events("pipelined", 0, 600)), [])
assert.equal(kills, 2)

// With its defaults, the producer sends a little more than 1 MiB.
assert.deepEqual(await produce("large", { fetch }, events("large", 0, 600, "x".repeat(2000))), [])

// A producer restarts several times under the same name, once across a restart of the server.
assert.deepEqual(await produce("epochs", {}, events("epochs", 0, 1)), [])
await restart("stop")
assert.deepEqual(await produce("epochs", {}, events("epochs", 9, 10)), ["StaleEpochError"])
assert.deepEqual(await produce("epochs", { autoClaim: true }, events("epochs", 1, 2)), [])
assert.deepEqual(await produce("epochs", { epoch: 5, maxBatchBytes: 1 }, events("epochs", 2, 4)), [])
assert.deepEqual(await produce("epochs", { epoch: 4 }, events("epochs", 9, 10)), ["StaleEpochError"])
assert.deepEqual(await produce("epochs", { autoClaim: true }, events("epochs", 4, 5)), [])

// Unsupported requests must return a 4xx status, because the client retries a 5xx forever.
await assert.rejects(orders.append("1", { seq: "1" }), { status: 400 })
await assert.rejects(orders.close(), { status: 400 })
await assert.rejects(orders.delete(), { status: 405 })
await assert.rejects(DurableStream.create({ url, contentType: "text/plain" }), { status: 415 })
await assert.rejects(DurableStream.create({ url, ttlSeconds: 60 }), { status: 400 })

for (const options of [{ live: false }, {}, { params: { page: "true" } }]) {
  const records = await (await stream({ url, ...options })).json()
  assert.equal(records.filter((record) => record.data.way).length, 3005, JSON.stringify(options))
}
process.exit(0)
