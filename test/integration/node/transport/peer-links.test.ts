// Tests Raft links over real connections, including failure detection and when a peer is declared gone.
import dns from "node:dns";
import { createServer, type Server as TcpServer } from "node:net";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { createRaftService } from "../../../../src/node/api/peers/raft-service.js";
import { createGrpcServer, type GrpcServer } from "../../../../src/node/api/server/server.js";
import { RaftServiceService } from "../../../../src/gen/raft/v1/raft.js";
import { LinkTable } from "../../../../src/rpc/links/link-table.js";
import { noImpairment } from "../../../../src/rpc/links/link-rule.js";
import { LocalLinks } from "../../../../src/rpc/links/local-links.js";
import { PeerLinks } from "../../../../src/node/transport/peer-links.js";
import { decodeExchange } from "../../../../src/node/transport/raft-codec.js";
import { type Message, nodeId, term } from "../../../../src/raft/index.js";
import { waitFor } from "../../../support/wait-for.js";

const MESH = "mesh";
const [SELF, PEER] = [nodeId("n1"), nodeId("n2")];
const silentLog = { debug: () => undefined, warn: () => undefined, error: () => undefined };
const message: Message = { kind: "timeout-now", from: SELF, to: PEER, term: term(1) };

let links: PeerLinks;
let peer: GrpcServer;
let table: LinkTable;
let received: Message[];
let unreachableCount: number;
let goneCount: number;

beforeEach(async () => {
  received = [];
  unreachableCount = 0;
  goneCount = 0;
  table = new LinkTable(1);
  peer = await startPeer(0);
  const { address } = peer;
  links = new PeerLinks({
    meshId: MESH,
    self: { nodeId: SELF, address: "127.0.0.1:1", incarnation: 0 },
    addressOf: () => address,
    onUnreachable: () => (unreachableCount += 1),
    onExited: () => (goneCount += 1),
    credentials: new LocalLinks(table, SELF).credentials("messages", () => PEER),
  });
  links.send([message]);
  await waitFor("the link is connected", () => received.length === 1 && links.isConnected(PEER));
});
afterEach(async () => {
  links.close();
  table.heal();
  await peer.close(0);
});

function startPeer(port: number, host = "127.0.0.1"): Promise<GrpcServer> {
  const implementation = createRaftService({
    meshId: () => MESH,
    receive: (messages) => received.push(...decodeExchange(messages)),
    log: silentLog,
  });
  return createGrpcServer({
    host,
    port,
    services: [{ definition: RaftServiceService, implementation }],
  });
}

test("a peer's exit is detected on an idle link", async () => {
  await peer.close(0);

  await waitFor("the peer is declared gone", () => goneCount > 0);
  expect(unreachableCount).toBeGreaterThan(0);
  expect(links.isConnected(PEER)).toBe(false);
});

test("an idle link reconnects to a restarted peer", async () => {
  const { port } = peer;
  await peer.close(0);
  await waitFor("the peer is declared gone twice", () => goneCount > 1);

  peer = await startPeer(port);

  await waitFor("the link has reconnected", () => links.isConnected(PEER));
  links.send([message]);
  await waitFor("the second message has arrived", () => received.length === 2);
});

test("a link reconnects when the peer's name resolves to a new address", async () => {
  const { port } = peer;
  let resolvedAddress = "127.0.0.1";
  const lookup = vi
    .spyOn(dns.promises, "lookup")
    .mockImplementation((() =>
      Promise.resolve([
        { address: resolvedAddress, family: 4 },
      ])) as unknown as typeof dns.promises.lookup);
  const byName = new PeerLinks({
    meshId: MESH,
    self: { nodeId: SELF, address: "127.0.0.1:1", incarnation: 0 },
    addressOf: () => `n2.mesh.test:${port}`,
    onUnreachable: () => undefined,
    onExited: () => undefined,
  });
  try {
    byName.send([message]);
    await waitFor("the link is connected", () => byName.isConnected(PEER));
    await peer.close(0);
    await waitFor("the link has disconnected", () => !byName.isConnected(PEER));

    peer = await startPeer(port, "127.0.0.2");
    resolvedAddress = "127.0.0.2";

    await waitFor("the link has reconnected", () => byName.isConnected(PEER));
  } finally {
    byName.close();
    lookup.mockRestore();
  }
});

test("a peer is not declared gone while its port still accepts connections", async () => {
  const { port } = peer;
  await peer.close(0);
  const closingServer = await startClosingServer(port);
  try {
    await waitFor("the link has tried to connect", () => closingServer.count >= 1);
    const before = goneCount;
    await waitFor("the link has tried to connect four times", () => closingServer.count >= 4);
    expect(goneCount).toBe(before);
  } finally {
    closingServer.server.close();
  }
});

test("a message from a peer triggers an immediate reconnect, despite the backoff", async () => {
  const { port } = peer;
  await peer.close(0);
  const closingServer = await startClosingServer(port);
  try {
    await waitFor("the link has tried to connect four times", () => closingServer.count >= 4);
    // Otherwise the link backs off for up to a second each time.
    for (let times = 0; times < 40; times += 1) {
      const before = closingServer.count;
      await waitFor("the link has tried to connect again", () => {
        links.retryNow(PEER);
        return closingServer.count > before;
      });
    }
  } finally {
    closingServer.server.close();
  }
});

test("a partition does not declare the peer gone, and messages arrive once it heals", async () => {
  for (const [from, to] of [[SELF, PEER] as const, [PEER, SELF] as const]) {
    table.set({ ...noImpairment(from, to), cut: true });
  }
  links.send([message]);
  // The other link sends later and has to connect first, so its message can arrive first only because of the
  // partition.
  const other = nodeId("other");
  const otherLinks = new PeerLinks({
    meshId: MESH,
    self: { nodeId: other, address: "127.0.0.1:1", incarnation: 0 },
    addressOf: () => peer.address,
    onUnreachable: () => undefined,
    onExited: () => undefined,
    credentials: new LocalLinks(table, other).credentials("messages", () => PEER),
  });
  onTestFinished(() => otherLinks.close());
  otherLinks.send([{ ...message, from: other }]);
  await waitFor("the other link has delivered its message", () => received.length > 1);
  expect(received.map(({ from }) => from)).toEqual([SELF, other]);

  table.heal();

  await waitFor("the delayed message arrives", () => received.length === 3);
  expect({ gone: goneCount, unreachable: unreachableCount }).toEqual({ gone: 0, unreachable: 0 });
});

/** Starts a server that accepts connections and closes each immediately. */
async function startClosingServer(port: number): Promise<{ server: TcpServer; count: number }> {
  const server = createServer((socket) => {
    closingServer.count += 1;
    socket.on("error", () => undefined);
    socket.destroy();
  });
  const closingServer = { server, count: 0 };
  await new Promise<void>((resolve) => server.listen(port, "127.0.0.1", resolve));
  return closingServer;
}
