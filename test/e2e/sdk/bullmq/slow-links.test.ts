// Tests the largest job on links with a long round trip. A connection carries at most 512 KiB per round trip.
import { Queue } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { expect, onTestFinished, test } from "vitest";
import { MAX_VALUE_BYTES } from "../../../../src/contract/input/value-limits.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { startRelay } from "../../../support/faulty-relay.js";
import { freePorts } from "../../../support/free-ports.js";
import { MeshProcess, type MeshProcessOptions } from "../../../support/mesh-process.js";
import { waitFor } from "../../../support/wait-for.js";

const TIMEOUT_MS = 180_000;
const LARGEST = "x".repeat(MAX_VALUE_BYTES - 2);

async function start(options: MeshProcessOptions) {
  const mesh = await MeshProcess.start(options);
  onTestFinished(() => mesh.close());
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  const nodes = (await mesh.http.cluster()).members.map(({ address }) => address);
  const queue = new Queue("slow", { connection: {} }, taskmeshBackend({ nodes }));
  onTestFinished(() => queue.close());
  return { mesh, queue };
}

test(
  "an entry that outlasts the election timeout causes no election",
  { timeout: TIMEOUT_MS },
  async () => {
    const { mesh, queue } = await start({ config: { chaos: { enabled: true } } });
    const from = await mesh.leaderId();
    for (const to of mesh.nodeIds.filter((id) => id !== from))
      await mesh.http.expectOk("PUT", "/chaos/links", { from, to, delayMs: 20 });
    const { term } = await mesh.http.cluster();

    await queue.add("job", LARGEST);

    expect([await queue.count(), (await mesh.http.cluster()).term]).toEqual([1, term]);
  },
);

test(
  "an upload that outlasts a call's usual timeout is sent once",
  { timeout: TIMEOUT_MS },
  async () => {
    const [grpcPort = 0] = await freePorts(1);
    const relay = await startRelay(grpcPort, { roundTripMs: 200 });
    const nodes = { grpcPort, advertise: { port: relay.port } };
    const { queue } = await start({ nodes: 1, config: { nodes } });

    await queue.add("job", LARGEST);

    const sentBytes = relay.connections.reduce((sum, { bytesRead }) => sum + bytesRead, 0);
    expect([await queue.count(), Math.floor(sentBytes / MAX_VALUE_BYTES)]).toEqual([1, 1]);
  },
);
