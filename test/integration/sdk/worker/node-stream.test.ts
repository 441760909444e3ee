// Tests a worker's stream against slow nodes. The worker leaves a silent node, but does not cycle through nodes
// that are all slow.
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { createServer } from "node:tls";
import { promisify } from "node:util";
import { Server, ServerCredentials, type ServerDuplexStream } from "@grpc/grpc-js";
import { afterEach, expect, test, vi } from "vitest";
import { NodeStream, type StreamMember } from "../../../../src/sdk/worker/thread/node-stream.js";
import {
  ExternalWorkerHello,
  ExternalWorkerServiceService,
  WorkerWelcome,
  type WorkRequest,
  type WorkResponse,
} from "../../../../src/gen/mesh/v1/external_worker_service.js";
import type { LeaderChannel } from "../../../../src/worker/agent/worker-agent.js";
import { startRelay } from "../../../support/faulty-relay.js";
import { waitFor } from "../../../support/wait-for.js";

const LEASE_MS = 200;
/** Longer than the worker's initial timeout of half a lease. */
const SLOW_RESPONSE_MS = 150;
const CONSECUTIVE_LEASES = 20;
const STALLS = 5;
const SLOWDOWN_SEQUENCE = 5;

/** The client's end of each stream's connection, by the address of the node. */
const peersOf = new Map<string, string[]>();
const cleanups: (() => void)[] = [];
afterEach(() => {
  for (const cleanup of cleanups.splice(0)) cleanup();
});

/**
 * Starts a node that responds to each keepalive after `initialDelayMs`. From keepalive `SLOWDOWN_SEQUENCE` on, it responds
 * after `laterDelayMs`, or never if that is Infinity.
 * @param others the other nodes that it lists in its welcome
 */
async function startNode(
  initialDelayMs: number,
  laterDelayMs = initialDelayMs,
  others: readonly string[] = [],
  longLeaseMs?: number,
): Promise<string> {
  let address = "";
  const server = new Server();
  const work = (stream: ServerDuplexStream<WorkRequest, WorkResponse>): void => {
    const send = (kind: WorkResponse["kind"]): void => void stream.write({ kind });
    peersOf.get(address)?.push(stream.getPeer());
    stream.on("error", () => undefined);
    stream.on("data", ({ kind }: WorkRequest) => {
      if (kind?.$case === "hello") {
        const welcome = WorkerWelcome.decode(new Uint8Array());
        const nodes = [address, ...others];
        send({
          $case: "welcome",
          value: { ...welcome, workerId: "late", leaseMs: LEASE_MS, longLeaseMs, nodes },
        });
      }
      if (kind?.$case !== "keepalive") return;
      const { sequence } = kind.value;
      const lease = { sequence, leaseMs: LEASE_MS, term: 1, index: 1 };
      const delayMs = sequence < SLOWDOWN_SEQUENCE ? initialDelayMs : laterDelayMs;
      if (delayMs < Infinity) setTimeout(() => send({ $case: "lease", value: lease }), delayMs);
    });
  };
  server.addService(ExternalWorkerServiceService, { work });
  cleanups.push(() => server.forceShutdown());
  const port = await new Promise<number>((resolve, reject) => {
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (error, boundPort) => {
      if (error === null) resolve(boundPort);
      else reject(error);
    });
  });
  address = `127.0.0.1:${port}`;
  peersOf.set(address, []);
  return address;
}

/**
 * Starts a worker stream that renews its lease continuously.
 * @param onLease receives the number of consecutive leases from the current node
 */
function startStream(
  addresses: readonly string[],
  onLease: (streak: number) => void,
  reasons: string[] = [],
): string[] {
  const records = () => addresses.map((address) => ({ id: address, address }));
  const abandonedNodes: string[] = [];
  let streak = 0;
  let channel: LeaderChannel | undefined;
  const stream = new NodeStream({
    directory: { records, formation: undefined },
    channel: undefined,
    random: () => 0,
  });
  const member: StreamMember = {
    hello: () => ExternalWorkerHello.decode(new Uint8Array()),
    mayMove: () => true,
    onWelcome: (_, opened) => {
      channel = opened;
      streak = 0;
      opened.sendKeepalive({ sequence: 1 });
    },
    onMessage: () => {
      streak += 1;
      onLease(streak);
      channel?.sendKeepalive({ sequence: streak + 1 });
    },
    onDisconnected: () => undefined,
    onReset: () => undefined,
    onRejected: () => undefined,
    onNoNodes: () => undefined,
    onStreamFailed: (node, reason) => {
      abandonedNodes.push(node);
      reasons.push(reason);
    },
  };
  cleanups.push(() => void stream.remove(member));
  stream.add(member);
  return abandonedNodes;
}

test("a worker without tasks waits for its turn to reconnect, and one with a task does not", async () => {
  const hellos: string[] = [];
  const streams: ServerDuplexStream<WorkRequest, WorkResponse>[] = [];
  const server = new Server();
  const work = (stream: (typeof streams)[number]): void => {
    streams.push(stream);
    stream.on("error", () => undefined);
    stream.on("data", ({ kind }: WorkRequest) => {
      if (kind?.$case !== "hello") return;
      const { name } = kind.value;
      hellos.push(name);
      const welcome = { ...WorkerWelcome.decode(new Uint8Array()), leaseMs: 60_000 };
      const lease = {
        sequence: 1,
        leaseMs: 60_000,
        term: 1,
        index: 1,
        idleMs: 5_000,
        reconnectMs: 3_000,
      };
      stream.write({ kind: { $case: "welcome", value: welcome } });
      stream.write({ kind: { $case: "lease", value: lease } });
      if (name === "busy") stream.write({ kind: { $case: "assignments", value: { tasks: [] } } });
    });
  };
  server.addService(ExternalWorkerServiceService, { work });
  cleanups.push(() => server.forceShutdown());
  const bind = promisify(server.bindAsync.bind(server));
  const address = `127.0.0.1:${await bind("127.0.0.1:0", ServerCredentials.createInsecure())}`;
  let received = 0;
  const waitsMs = new Map<string, number | undefined>();
  const timers = vi.spyOn(globalThis, "setTimeout");
  cleanups.push(() => timers.mockRestore());
  for (const name of ["idle", "busy"]) {
    const directory = { records: () => [{ id: "n1", address }], formation: undefined };
    const stream = new NodeStream({ directory, channel: undefined, random: () => 0.99 });
    const member = {
      hello: () => ({ ...ExternalWorkerHello.decode(new Uint8Array()), name }),
      onMessage: () => (received += 1),
      // The timer for the reconnection is the next one to start.
      onStreamFailed: () => {
        const next = timers.mock.calls.length;
        queueMicrotask(() => waitsMs.set(name, timers.mock.calls[next]?.[1]));
      },
      onWelcome: () => undefined,
      onDisconnected: () => undefined,
    } as unknown as StreamMember;
    cleanups.push(() => void stream.remove(member));
    stream.add(member);
  }
  await waitFor("both have slowed down, and one has got a task", () => received === 3);
  hellos.length = 0;

  for (const stream of streams) stream.end();

  await waitFor("both are back", () => new Set(hellos).size === 2);
  expect([waitsMs.get("idle"), waitsMs.get("busy")]).toEqual([2_970 + 99.5, 99.5]);
});

test("a worker without tasks in a large fleet waits longer for each node that grants no lease", async () => {
  const reconnectMs = 100;
  const server = new Server();
  let streams = 0;
  const work = (stream: ServerDuplexStream<WorkRequest, WorkResponse>): void => {
    stream.on("error", () => undefined);
    const welcome = { ...WorkerWelcome.decode(new Uint8Array()), leaseMs: 20 };
    stream.write({ kind: { $case: "welcome", value: welcome } });
    const lease = { sequence: 1, leaseMs: 20, term: 1, index: 1, reconnectMs };
    if ((streams += 1) === 1) stream.write({ kind: { $case: "lease", value: lease } });
  };
  server.addService(ExternalWorkerServiceService, { work });
  cleanups.push(() => server.forceShutdown());
  const bind = promisify(server.bindAsync.bind(server));
  const address = `127.0.0.1:${await bind("127.0.0.1:0", ServerCredentials.createInsecure())}`;
  const directory = { records: () => [{ id: "n1", address }], formation: undefined };
  const stream = new NodeStream({ directory, channel: undefined, random: () => 0 });
  const waitsMs: number[] = [];
  let welcomedAtMs = 0;
  const member = {
    hello: () => ExternalWorkerHello.decode(new Uint8Array()),
    onMessage: () => undefined,
    onWelcome: () => (welcomedAtMs = performance.now()),
    onStreamFailed: () => waitsMs.push(performance.now() - welcomedAtMs),
    onDisconnected: () => undefined,
  } as unknown as StreamMember;
  cleanups.push(() => void stream.remove(member));

  stream.add(member);

  await waitFor("five streams have timed out", () => waitsMs.length >= 5);
  // A slow machine only lengthens the wait.
  expect(waitsMs[4]).toBeGreaterThan(15 * reconnectMs);
});

test("a worker stays on one node if all nodes are equally slow", async () => {
  const addresses = [await startNode(SLOW_RESPONSE_MS), await startNode(SLOW_RESPONSE_MS)];
  let longestStreak = 0;

  startStream(addresses, (streak) => (longestStreak = Math.max(longestStreak, streak)));

  await waitFor(
    "one node has granted many consecutive leases",
    () => longestStreak >= CONSECUTIVE_LEASES,
  );
});

test("a worker stays on a node that slows down gradually", async () => {
  const addresses = [await startNode(SLOW_RESPONSE_MS / 2, SLOW_RESPONSE_MS), await startNode(0)];
  let leases = 0;

  const abandonedNodes = startStream(addresses, () => (leases += 1));

  await waitFor("the worker has received many leases", () => leases >= CONSECUTIVE_LEASES);
  expect(abandonedNodes).toEqual([]);
});

test("a worker with a long lease tolerates a sudden delay", async () => {
  const addresses = [await startNode(0, 2 * SLOW_RESPONSE_MS, [], 30_000), await startNode(0)];
  let leases = 0;

  const abandonedNodes = startStream(addresses, () => (leases += 1));

  await waitFor("a delayed lease arrives", () => leases > SLOWDOWN_SEQUENCE);
  expect(abandonedNodes).toEqual([]);
});

test("a worker does not leave a node because of its own stall", async () => {
  const addresses = [await startNode(0), await startNode(0)];
  let leases = 0;

  const abandonedNodes = startStream(addresses, () => {
    leases += 1;
    // After the stall, expired timers fire before the node's response is read.
    if (leases <= STALLS) setImmediate(() => blockEventLoop(2 * LEASE_MS));
  });

  await waitFor("the worker has received a lease after each stall", () => leases > STALLS);
  expect(abandonedNodes).toEqual([]);
});

test("a worker uses a connection that completes after it has moved on", async () => {
  const port = Number((await startNode(0)).split(":")[1]);
  const slow = await startRelay(port, { roundTripMs: 2_500 });
  const dead = await startRelay(port, { stalledConnections: Infinity });
  const addresses = [slow, dead].map((relay) => `127.0.0.1:${relay.port}`);
  let leases = 0;

  startStream(addresses, (streak) => (leases = streak));

  await waitFor("the worker has a lease", () => leases > 0);
  await waitFor("its other attempts are closed", () =>
    dead.connections.every((socket) => socket.destroyed),
  );
});

test("a worker keeps its connection to a node that grants no lease", async () => {
  const address = await startNode(Infinity);
  const peers = peersOf.get(address) ?? [];

  startStream([address], () => undefined);

  await waitFor("the worker has opened three streams", () => peers.length >= 3);
  expect(new Set(peers).size).toBe(1);
});

test("a worker connects again through a load balancer, which may pick another node", async () => {
  const balancer = await startRelay(Number((await startNode(Infinity)).split(":")[1]));

  startStream([`127.0.0.1:${balancer.port}`], () => undefined);

  await expect.poll(() => balancer.connections.length).toBeGreaterThan(1);
});

test("a worker waits for its handshake with a busy node instead of starting more", async () => {
  const port = Number((await startNode(0)).split(":")[1]);
  const busy = await startRelay(port, { stalledConnections: Infinity });

  const abandonedNodes = startStream([`127.0.0.1:${busy.port}`], () => undefined);

  await waitFor("the worker has timed out three times", () => abandonedNodes.length >= 3);
  expect(busy.connections).toHaveLength(2);
});

test("a worker does not retry a silent node under another address", async () => {
  const successor = await startNode(0);
  const silent = await startNode(0, Infinity, [successor]);
  const name = silent.replace("127.0.0.1", "localhost");
  let longestStreak = 0;

  const abandonedNodes = startStream(
    [name],
    (streak) => (longestStreak = Math.max(longestStreak, streak)),
  );

  await waitFor(
    "the other node has granted many consecutive leases",
    () => longestStreak >= CONSECUTIVE_LEASES,
  );
  expect(abandonedNodes).toEqual([name]);
});

function blockEventLoop(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT)), 0, 0, ms);
}

test("a plaintext worker at a TLS port suggests the tls option", async () => {
  const server = createServer().listen(0, "127.0.0.1");
  cleanups.push(() => server.close());
  await once(server, "listening");
  const reasons: string[] = [];

  startStream([`127.0.0.1:${(server.address() as AddressInfo).port}`], () => undefined, reasons);

  await waitFor("the hint is logged", () =>
    reasons.some((reason) => reason.endsWith("set the tls option")),
  );
  expect(reasons.join()).not.toContain("Resolution note");
});
