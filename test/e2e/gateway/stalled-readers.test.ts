// Tests that a gateway on default settings survives readers of event streams that read nothing.
import { once } from "node:events";
import { readdirSync } from "node:fs";
import { connect as connectSocket } from "node:net";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { type Client, connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";
import { MeshProcess } from "../../support/mesh-process.js";

const READERS = 250;
const SLOW = { timeout: 120_000 };

let mesh: MeshProcess;
let client: Client;
let nodes: string;

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1 });
  nodes = `127.0.0.1:${mesh.ports[1]}`;
  client = await connect({ nodes });
}, SLOW.timeout);
afterAll(() => client.close().finally(() => mesh.close()), SLOW.timeout);

/** Opens streams that are never read, and returns a function that counts those that the gateway has closed. */
async function openWithoutReading(path: string): Promise<() => number> {
  // A client that does not read cannot see that its peer has closed.
  const gateway = mesh.gatewayPid();
  const countFiles = (): number => readdirSync(`/proc/${gateway}/fd`).length;
  const filesBefore = countFiles();
  const open = async (): Promise<void> => {
    const socket = connectSocket({ host: "127.0.0.1", port: mesh.ports[0] ?? 0 });
    socket.on("error", () => undefined);
    await once(socket, "connect");
    socket.write(`GET ${path} HTTP/1.1\r\nhost: localhost\r\n\r\n`);
    await once(socket, "readable");
    onTestFinished(() => void socket.destroy());
  };
  await Promise.all(Array.from({ length: READERS }, open));
  return () => filesBefore + READERS - countFiles();
}

test(
  "stalled readers of a large output are disconnected, and others get all of it",
  SLOW,
  async () => {
    const gateway = mesh.gatewayPid();
    const worker = createWorker({
      nodes,
      stopOnSignals: false,
      handlers: {
        write(_task, ctx) {
          for (let n = 0; n < 120; n += 1) ctx.stream("€".repeat(20_000));
        },
      },
    });
    await worker.start();
    const { id } = await client.submit("write", null);
    await client.wait(id);
    await worker.stop();

    const closed = await openWithoutReading(`/tasks/${id}/stream`);

    await expect.poll(closed, { timeout: 60_000 }).toBeGreaterThan(READERS / 2);
    const text = await (await fetch(`${mesh.http.url}/tasks/${id}/stream`)).text();
    expect(text.match(/"type":"chunk"/g)).toHaveLength(120);
    expect(mesh.gatewayPid()).toBe(gateway);
  },
);

test("stalled readers of all events do not exhaust the heap", { timeout: 600_000 }, async () => {
  const gateway = mesh.gatewayPid();
  const queue = "q".repeat(60);
  await client.queues.pause(queue);
  await client.submitMany(
    Array.from({ length: 40_000 }, () => ({ type: "process", data: null, queue })),
  );

  const closed = await openWithoutReading("/events?from=1");

  await expect.poll(closed, { timeout: 500_000 }).toBeGreaterThan(READERS / 4);
  expect(mesh.gatewayPid()).toBe(gateway);
});
