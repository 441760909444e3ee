// Tests that a TCP connection over a simulated link that is cut, slow or lossy behaves as on a real network.
import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { noImpairment } from "../../../../src/rpc/links/link-rule.js";
import { LinkTable } from "../../../../src/rpc/links/link-table.js";
import { LinkedSocket, type LinkEnds } from "../../../../src/rpc/links/linked-socket.js";
import { freePort } from "../../../support/redis-server.js";
import { waitFor } from "../../../support/wait-for.js";

let server: Server;
let accepted: Socket[];
let serverReceived: string;
let table: LinkTable;
let ends: LinkEnds;
let opened: LinkedSocket[];

beforeEach(async () => {
  accepted = [];
  serverReceived = "";
  opened = [];
  table = new LinkTable(7);
  ends = {
    outbound: table.direction("a", "b"),
    inbound: table.direction("b", "a"),
    retransmits: true,
  };
  server = createServer((socket) => {
    accepted.push(socket);
    socket.on("data", (chunk: Buffer) => (serverReceived += chunk.toString()));
    socket.on("error", () => undefined);
  }).listen(await freePort(), "127.0.0.1");
  await once(server, "listening");
});
afterEach(() => {
  table.heal();
  for (const socket of opened) socket.destroy();
  for (const socket of accepted) socket.destroy();
  server.close();
});

function dial(): LinkedSocket {
  const address = server.address();
  const port = typeof address === "object" ? (address?.port ?? 0) : 0;
  const open = async (): Promise<Socket> => {
    const raw = connect(port, "127.0.0.1");
    await once(raw, "connect");
    return raw;
  };
  const socket = LinkedSocket.dial(open, ends);
  socket.on("error", () => undefined);
  opened.push(socket);
  return socket;
}

/** Returns an established connection and a getter for the data that it has received. */
async function establishConnection(): Promise<{ socket: LinkedSocket; received: () => string }> {
  const socket = dial();
  let text = "";
  socket.on("data", (chunk: Buffer) => (text += chunk.toString()));
  await once(socket, "connect");
  await waitFor("the server has accepted the connection", () => accepted.length > 0);
  return { socket, received: () => text };
}
const cut = (from: string, to: string): void => table.set({ ...noImpairment(from, to), cut: true });
/** Waits long enough for any deliverable loopback data to arrive. */
async function flushLoopback(): Promise<void> {
  const probe = createServer((socket) => socket.end("x")).listen(0, "127.0.0.1");
  await once(probe, "listening");
  const address = probe.address();
  const port = typeof address === "object" ? (address?.port ?? 0) : 0;
  for (let turn = 0; turn < 5; turn += 1) {
    const socket = connect(port, "127.0.0.1");
    socket.resume();
    await once(socket, "close");
  }
  probe.close();
}

describe("a link without a rule", () => {
  test("passes data both ways, and the end of the stream", async () => {
    const { socket, received } = await establishConnection();

    socket.write("there");
    accepted[0]?.end("and back");

    await once(socket, "end");
    expect([serverReceived, received()]).toEqual(["there", "and back"]);
  });

  test("passes many small writes completely and in order", async () => {
    const { socket } = await establishConnection();
    const pieces = Array.from({ length: 2_000 }, (_, at) => `${at},`);

    for (const piece of pieces) socket.write(piece);
    socket.end();

    await waitFor("the server has received every write", () => serverReceived === pieces.join(""));
  });
});

describe("a cut", () => {
  test("stalls open connections, and delivers their data in order after healing", async () => {
    const { socket, received } = await establishConnection();
    cut("a", "b");
    cut("b", "a");

    for (const word of ["one ", "two ", "three"]) socket.write(word);
    accepted[0]?.write("back");
    await flushLoopback();
    expect([serverReceived, received(), socket.destroyed]).toEqual(["", "", false]);

    table.heal();
    await waitFor(
      "both ends have received the stalled data",
      () => serverReceived === "one two three" && received() === "back",
    );
  });

  test("does not delay a shutdown, whose FIN follows the data after healing", async () => {
    const { socket } = await establishConnection();
    cut("a", "b");

    await once(socket.end("last"), "finish");
    table.heal();

    await waitFor("the FIN has arrived", () => accepted[0]?.readableEnded);
    expect(serverReceived).toBe("last");
  });

  test("in one direction does not affect the other", async () => {
    const { socket, received } = await establishConnection();
    cut("a", "b");

    socket.write("lost for now");
    accepted[0]?.write("arrives");

    await waitFor("data arrives in the open direction", () => received() === "arrives");
    expect(serverReceived).toBe("");
  });

  test.each([
    ["there", "a", "b"],
    ["back", "b", "a"],
  ])("on the way %s stalls new connections without refusing them", async (_direction, from, to) => {
    cut(from, to);

    const socket = dial();
    await flushLoopback();
    expect([socket.connecting, socket.destroyed, accepted.length]).toEqual([true, false, 0]);

    table.heal();
    await once(socket, "connect");
  });

  test("keeps the peer from seeing a local close, and discards the data sent during the cut", async () => {
    const { socket } = await establishConnection();
    const [peer] = accepted;
    cut("a", "b");
    socket.write("never heard");
    socket.destroy();
    await flushLoopback();
    expect(peer?.destroyed).toBe(false);

    table.heal();
    await waitFor("the peer's socket is closed", () => peer?.destroyed === true);
    expect(serverReceived).toBe("");
  });

  test("hides a reset by the peer until it is healed", async () => {
    const { socket } = await establishConnection();
    cut("b", "a");
    accepted[0]?.resetAndDestroy();
    await flushLoopback();
    expect(socket.destroyed).toBe(false);

    table.heal();
    await waitFor("the local socket is closed", () => socket.destroyed);
  });

  test("applies backpressure, because the link buffers a limited amount", async () => {
    const { socket } = await establishConnection();
    cut("a", "b");

    const chunk = Buffer.alloc(256 * 1_024);
    while (socket.writableLength < 8 * chunk.length) {
      socket.write(chunk);
      await Promise.resolve();
    }

    expect(socket.writableNeedDrain).toBe(true);
  });

  test("with a duration heals automatically", async () => {
    const { socket } = await establishConnection();
    table.set({ ...noImpairment("a", "b"), cut: true, forMs: 50 });
    socket.write("late");
    expect(table.rules()).toHaveLength(1);

    await waitFor("the server has received the stalled data", () => serverReceived === "late");
    expect(table.rules()).toEqual([]);
  });
});

describe("a slow link", () => {
  test("delivers in order after its delay, despite jitter", async () => {
    const { socket } = await establishConnection();
    table.set({ ...noImpairment("a", "b"), delayMs: 30, jitterMs: 60 });
    const sentAtMs = performance.now();

    for (let at = 0; at < 10; at += 1) socket.write(`${at}`);

    await waitFor(
      "the server has received the delayed data",
      () => serverReceived === "0123456789",
    );
    expect(performance.now() - sentAtMs).toBeGreaterThanOrEqual(30);
  });

  test("delays data according to its bandwidth", async () => {
    const { socket } = await establishConnection();
    table.set({ ...noImpairment("a", "b"), bytesPerSecond: 10_000 });
    const sentAtMs = performance.now();

    socket.write("x".repeat(1_000));

    await waitFor(
      "the server has received the throttled data",
      () => serverReceived.length === 1_000,
    );
    expect(performance.now() - sentAtMs).toBeGreaterThanOrEqual(99);
  });
});

describe("a lossy link", () => {
  test("drops and duplicates messages at its rates, deterministically for a seed", () => {
    const messages = Array.from({ length: 2_000 }, (_, at) => at);
    const survivors = (seed: number): readonly number[] => {
      const seededTable = new LinkTable(seed);
      seededTable.set({ ...noImpairment("a", "b"), lossRate: 0.25, duplicateRate: 0.1 });
      return seededTable.direction("a", "b").applyLossAndDuplication(messages);
    };

    const arrived = survivors(1);

    const uniqueCount = new Set(arrived).size;
    expect(uniqueCount / messages.length).toBeCloseTo(0.75, 1);
    expect(arrived.length / uniqueCount).toBeCloseTo(1.1, 1);
    expect(survivors(1)).toEqual(arrived);
    expect(survivors(2)).not.toEqual(arrived);
  });

  test("delays a connection's data but loses none", async () => {
    const { socket } = await establishConnection();
    table.set({ ...noImpairment("a", "b"), lossRate: 0.5 });

    for (let at = 0; at < 6; at += 1) socket.write(`${at}`);

    await waitFor("the server has received every write", () => serverReceived === "012345");
  });
});

describe("a rule", () => {
  test.each([
    ["from", { from: "no name!" }],
    ["to", { to: "a" }],
    ["delayMs", { delayMs: -1 }],
    ["delayMs", { delayMs: 60_001 }],
    ["jitterMs", { jitterMs: 0.5 }],
    ["lossRate", { lossRate: 1.01 }],
    ["duplicateRate", { duplicateRate: Number.NaN }],
    ["bytesPerSecond", { bytesPerSecond: Number.POSITIVE_INFINITY }],
    ["forMs", { forMs: 86_400_001 }],
  ])("with an invalid %s is rejected and changes nothing", (field, invalidFields) => {
    expect(() => table.set({ ...noImpairment("a", "b"), cut: true, ...invalidFields })).toThrow(
      expect.objectContaining({ name: "InvalidLinkRule", field }),
    );
    expect(table.rules()).toEqual([]);
  });

  test("replaces the previous rule, and an empty rule removes it", () => {
    cut("a", "b");
    table.set({ ...noImpairment("a", "b"), delayMs: 5 });
    expect(table.rules()).toMatchObject([{ cut: false, delayMs: 5 }]);

    table.set(noImpairment("a", "b"));
    expect(table.rules()).toEqual([]);
  });
});
