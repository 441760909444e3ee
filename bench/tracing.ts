// What tracing costs: CPU time of all processes for each task, of two meshes in turn of which one traces a task in a
// hundred. npm run bench -- tracing. BENCH_ROUNDS names another number of rounds.
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import { tellCostOfTasks, withMeshPair } from "./measuring/mesh-pair.js";

const SHARE = 0.01;
/** How long spans wait to be sent together: by default 5 s, and then most would go in the other mesh's turn. */
const EXPORT_DELAY_MS = 500;

// An OTLP receiver that takes everything and keeps nothing; what this process does is not counted.
let received = 0;
const receiver = createServer((request, response) => {
  request.on("data", (chunk: Buffer) => (received += chunk.length));
  request.on("end", () => response.end());
});
await once(receiver.listen(0, "127.0.0.1"), "listening");
const { port } = receiver.address() as AddressInfo;
const traced = {
  OTEL_SDK_DISABLED: "false",
  OTEL_TRACES_EXPORTER: "otlp",
  OTEL_EXPORTER_OTLP_ENDPOINT: `http://127.0.0.1:${port}`,
  OTEL_TRACES_SAMPLER: "parentbased_traceidratio",
  OTEL_TRACES_SAMPLER_ARG: String(SHARE),
  OTEL_BSP_SCHEDULE_DELAY: String(EXPORT_DELAY_MS),
};
try {
  await withMeshPair([{ env: traced }, { env: { OTEL_SDK_DISABLED: "true" } }], async (meshes) => {
    // Both rest as long: the last spans are sent meanwhile.
    await tellCostOfTasks("tracing", meshes, () => pause(2 * EXPORT_DELAY_MS));
  });
  if (received === 0) throw new Error("no span has come: what was measured traces nothing");
  print(`${100 * SHARE} % of the tasks were traced: ${Math.round(received / 1_024)} kB of spans`);
} finally {
  receiver.closeAllConnections();
  receiver.close();
}
