// Submits the batches of a torture run with the SDK. It uses the protocol of ../conformance/driver.ts.
import { createInterface } from "node:readline";
import { connect } from "taskmesh/client";

const [nodes = "", credentials = "{}"] = process.argv.slice(2);
const client = await connect({ nodes, .../** @type {object} */ (JSON.parse(credentials)) });

// The batches are in flight together, and the responses are printed in order.
let printed = Promise.resolve();
for await (const line of createInterface(process.stdin)) {
  const [, items] = /** @type {[string, { type: string, data: unknown }[]]} */ (JSON.parse(line));
  const results = client.submitMany(items).then(
    (all) => all.map(({ handle, error }) => ({ id: handle?.id, code: error?.code })),
    (/** @type {{ code: string }} */ { code }) => items.map(() => ({ code })),
  );
  printed = printed.then(async () => console.log(JSON.stringify({ value: await results })));
}
