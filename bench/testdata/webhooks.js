// Writes webhooks.jsonl from the examples of GitHub's webhooks in @octokit/webhooks-examples 7.6.1
// (MIT License, Copyright (c) Gregor Martynus). After "npm ci" in integration/clients:
//
//   NODE_PATH=integration/clients/node_modules node bench/testdata/webhooks.js >bench/testdata/webhooks.jsonl
//
// The examples embed complete repository and organization objects. This script shortens them to ID,
// name and URL, as in GitHub's public event feed. For each webhook type, it keeps the first example
// that has a sender and a size of 1 to 5 kB.
const brief = (name, value) =>
  ["repository", "repo", "head_repository", "organization"].includes(name) && value?.id
    ? { id: value.id, name: value.full_name ?? value.login ?? value.name, url: value.url }
    : value

// The examples lack the headers of a webhook delivery. The benchmark randomizes these values.
const headers = {
  delivery: "72d3162e-cc78-11e3-81ab-4c9367dc0958",
  signature: "sha256=d57c68ca6f92289e6987922ff26938930f6e66a2d161ef06abdf1859230aa23c",
}

for (const hook of require("@octokit/webhooks-examples")) {
  const lines = hook.examples.filter((example) => example.sender).map((example) => JSON.stringify({ type: hook.name, ...headers, ...example }, brief))
  const line = lines.find((line) => line.length >= 1000 && line.length <= 5000)
  if (line) console.log(line)
}
