// Tests that connecting survives stalled attempts and DNS outages, and that a stalled connection is replaced.
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import { dial, type DialOptions } from "../../../../src/platform/network/dial.js";
import {
  addressesOf,
  msSinceLookupFailed,
  resolveInAdvance,
} from "../../../../src/platform/network/host-addresses.js";
import { closeAfterOutage } from "../../../../src/platform/network/outage-watch.js";
import { fakeName } from "../../../support/fake-dns.js";
import { freePorts } from "../../../support/free-ports.js";

const HOST = "127.0.0.1";

async function listen(): Promise<{ port: number; accepted: Socket[] }> {
  const accepted: Socket[] = [];
  const server = createServer((socket) => accepted.push(socket.on("error", () => undefined)));
  const [port = 0] = await freePorts(1);
  await once(server.listen(port, HOST), "listening");
  onTestFinished(() => {
    server.close();
    for (const socket of accepted) socket.destroy();
  });
  return { port, accepted };
}

/** Its handshake returns the first bytes from the server. */
const greeted: DialOptions<string> = {
  handshake: async (socket) => String(await once(socket, "data")),
  timeoutMs: 60_000,
};
const connected: DialOptions<string | undefined> = {
  handshake: (socket) => Promise.resolve(socket.remoteAddress),
  timeoutMs: 60_000,
};

describe("dialing", () => {
  test("starts each of many handshakes in its own turn of the event loop", async () => {
    const { port } = await listen();
    let [inThisTurn, most] = [0, 0];
    const handshake = () => {
      most = Math.max(most, (inThisTurn += 1));
      setImmediate(() => (inThisTurn = 0));
      return Promise.resolve();
    };

    await Promise.all(
      Array.from({ length: 50 }, () => dial({ host: HOST, port }, { ...connected, handshake })),
    );

    expect(most).toBe(1);
  });

  test.each([
    ["a later attempt if the first has stalled", 1],
    ["the first attempt if it is only slow", 0],
  ])("uses %s, and closes the other", async (_, winner) => {
    const { port, accepted } = await listen();
    const greeting = dial({ host: HOST, port }, greeted);
    await expect.poll(() => accepted.length).toBeGreaterThan(1);

    accepted[winner]?.write("hello");

    expect(await greeting).toBe("hello");
    await expect.poll(() => accepted[1 - winner]?.destroyed).toBe(true);
    expect(accepted[winner]?.destroyed).toBe(false);
  });

  test("runs one handshake at a time, and the next only if that fails", async () => {
    const { host } = fakeName([HOST, HOST, HOST]);
    const { port, accepted } = await listen();
    const events: string[] = [];
    const handshake = async (): Promise<void> => {
      events.push("start");
      await expect.poll(() => accepted.length).toBeGreaterThan(2);
      events.push("end");
      if (events.length === 2) throw new Error("reset");
    };
    // Time passes only for the attempts' head starts, so no handshake counts as stalled.
    vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout"] });
    onTestFinished(() => void vi.useRealTimers());

    await dial({ host, port }, { handshake, timeoutMs: 60_000 });

    expect(events).toEqual(["start", "end", "start", "end"]);
  });

  test("sends a server that is slow to respond only one spare connection", async () => {
    const { port, accepted } = await listen();
    // Each poll advances the time to the next attempt.
    vi.useFakeTimers({ toFake: ["setInterval", "clearInterval"] });
    onTestFinished(() => void vi.useRealTimers());
    const greeting = dial({ host: HOST, port }, greeted);
    await expect.poll(() => accepted.length).toBe(2);

    await vi.advanceTimersByTimeAsync(20_000);
    // The server accepts connections in order.
    const last = connect(port, HOST).on("error", () => undefined);
    await expect.poll(() => accepted.at(-1)?.remotePort === last.localPort).toBe(true);

    expect(accepted).toHaveLength(3);
    accepted[0]?.write("hello");
    expect(await greeting).toBe("hello");
  });

  test("reports a refusal and a timeout", async () => {
    const closed = { host: HOST, port: (await freePorts(1))[0] ?? 0 };
    await expect(dial(closed, greeted)).rejects.toMatchObject({ code: "ECONNREFUSED" });
    const silent = { host: HOST, port: (await listen()).port };
    await expect(dial(silent, { ...greeted, timeoutMs: 50 })).rejects.toThrow("ETIMEDOUT");
  });

  test("closes its attempts when it is aborted", async () => {
    const { port, accepted } = await listen();
    const controller = new AbortController();
    const greeting = dial({ host: HOST, port }, { ...greeted, signal: controller.signal });
    await expect.poll(() => accepted.length).toBeGreaterThan(0);

    controller.abort(new Error("closed"));

    await expect(greeting).rejects.toThrow("closed");
    await expect.poll(() => accepted.every((socket) => socket.destroyed)).toBe(true);
  });

  test("tries every address of a name", async () => {
    const { host } = fakeName(["127.0.0.2", HOST]);
    expect(await dial({ host, port: (await listen()).port }, connected)).toBe(HOST);
  });
});

describe("a host name", () => {
  test.each(["fails", "hangs"] as const)("keeps its address while DNS %s", async (fault) => {
    const { port } = await listen();
    const name = fakeName([HOST]);
    resolveInAdvance(name.host);
    await new Promise(setImmediate);

    name.response = fault;

    for (let count = 0; count < 3; count++)
      expect(await dial({ host: name.host, port }, connected)).toBe(HOST);
    expect(name.lookups).toBe(fault === "hangs" ? 2 : 4);
  });

  test.each(["fails", "hangs"] as const)("is known to be failing while DNS %s", async (fault) => {
    const name = fakeName([HOST]);
    await addressesOf(name.host);
    expect(msSinceLookupFailed(name.host)).toBe(Infinity);

    name.response = fault;
    await addressesOf(name.host);

    await expect
      .poll(() => msSinceLookupFailed(name.host), { timeout: 10_000 })
      .toBeLessThan(Infinity);
  });

  test("leads to its new address immediately after a move", async () => {
    const name = fakeName([HOST]);
    await addressesOf(name.host);
    name.response = ["127.0.0.2"];
    expect(await addressesOf(name.host)).toMatchObject([{ address: "127.0.0.2" }]);
  });

  test("that has never been resolved fails with the resolver's error", async () => {
    await expect(addressesOf(fakeName("fails").host)).rejects.toThrow("EAI_AGAIN");
  });
});

describe("a silent connection", () => {
  test.each([
    ["is closed if new connections suddenly become fast", [3_000, 1], true],
    ["is closed after an outage that outlasts a probe", [10_000, 3_000, 1], true],
    ["stays open on a saturated link, after two probes", [3_000, 1_500], false],
    ["stays open if only the peer is busy, after one probe", [1], false],
  ])("%s", async (_, probesMs, isClosed) => {
    const socket = connect((await listen()).port, HOST).on("error", () => undefined);
    await once(socket, "connect");
    let count = 0;
    const probe = () => Promise.resolve(probesMs[count++] ?? expect.fail("too many probes"));

    await closeAfterOutage(socket, probe);
    await closeAfterOutage(socket, probe);

    expect([socket.destroyed, count]).toEqual([isClosed, probesMs.length]);
  });
});
