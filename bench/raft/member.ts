// A cluster member that runs Raft with its own data directory, gRPC links and a trivial state machine.
// Arguments: id, data directory, all ids.
import { createRaftService } from "../../src/node/api/peers/raft-service.js";
import { createGrpcServer } from "../../src/node/api/server/server.js";
import { configSchema } from "../../src/platform/config/schema.js";
import { RaftServiceService } from "../../src/gen/raft/v1/raft.js";
import { PeerLinks } from "../../src/node/transport/peer-links.js";
import { decodeExchange } from "../../src/node/transport/raft-codec.js";
import { nodeId, openRaftStorage, RaftNode } from "../../src/raft/index.js";
import { proposalHandler, ProposalService } from "./proposal-stream.js";
import { VALUE_BYTES } from "./sizes.js";
import { measure } from "./measure.js";
import { handleCommands, sendToParent } from "./messages.js";

const MESH = "bench";
const [id = "", dir = "", ...ids] = process.argv.slice(2);
const timings = configSchema.parse({}).raft;
let addresses: Readonly<Record<string, string>> = {};

const storage = await openRaftStorage({ dir });
await storage.initialise(
  { serverId: id, meshId: MESH },
  {
    voters: ids.map((memberId) => ({ id: nodeId(memberId), address: "" })),
    outgoing: [],
    learners: [],
    learnersNext: [],
  },
);
const links: PeerLinks = new PeerLinks({
  meshId: MESH,
  self: { nodeId: id, address: addresses[id] ?? "", incarnation: 0 },
  addressOf: (peer) => addresses[peer],
  onUnreachable: (peer) => raft.reportUnreachable(nodeId(peer)),
  onExited: (peer) => raft.reportExited(nodeId(peer)),
});
const raft: RaftNode = new RaftNode({
  id: nodeId(id),
  log: storage,
  transport: links,
  stateMachine: {
    apply: () => undefined,
    restore: () => Promise.reject(new Error("no snapshots")),
  },
  tickMs: timings.tickMs,
  electionTicks: timings.electionTicks,
  heartbeatTicks: timings.heartbeatTicks,
  maxEntriesBytes: timings.maxAppendBytes,
  maxInflightMessages: timings.maxInflightAppends,
  maxUncommittedBytes: timings.maxUncommittedBytes,
  random: Math.random,
  onFatal: (error) => {
    throw error;
  },
});
raft.onSoftState(({ role }) => {
  if (role === "leader") sendToParent({ kind: "leads" });
});

const silentLogger = { debug: () => undefined, warn: () => undefined, error: () => undefined };
const { address } = await createGrpcServer({
  host: "127.0.0.1",
  port: 0,
  services: [
    {
      definition: RaftServiceService,
      implementation: createRaftService({
        meshId: () => MESH,
        receive: (messages) => raft.receive(decodeExchange(messages)),
        log: silentLogger,
      }),
    },
  ],
  // Registered separately because its messages are raw bytes, whereas node services decode theirs.
  extensions: [
    (server) =>
      server.addService(ProposalService, { propose: proposalHandler(VALUE_BYTES, commit) }),
  ],
});

handleCommands(async (command) => {
  switch (command.kind) {
    case "peers":
      addresses = command.addresses;
      raft.start();
      return;
    case "load":
      sendToParent({ kind: "measured", measured: await measure(command.load, commit) });
      return;
    case "connect":
      throw new Error("a member cannot act as a client");
  }
});
sendToParent({ kind: "listening", address });

function commit(value: Uint8Array): Promise<void> {
  const proposal = raft.propose(value);
  if (proposal.kind === "refused") throw new Error(`rejected: ${proposal.reason}`);
  return proposal.committed;
}
