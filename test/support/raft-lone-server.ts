// Runs one core, A, of a three-server cluster, with a disk but no network. Tests deliver messages to it and
// inspect its responses.
import { logIndex, nodeId, RaftCore, term } from "../../src/raft/core/index.js";
import { membershipOf } from "./raft-scenario-cluster.js";
import { ScenarioDisk } from "./raft-scenario-disk.js";
import type { Entry, Message, RaftCoreOptions, Ready } from "../../src/raft/core/index.js";

export const [A, B, C] = [nodeId("A"), nodeId("B"), nodeId("C")];

export interface Server {
  readonly core: RaftCore;
  readonly disk: ScenarioDisk;
}

/** Starts A with a log of the given terms. */
export function start(
  terms: readonly number[],
  currentTerm: number,
  options: Partial<RaftCoreOptions> = {},
): Server {
  const disk = new ScenarioDisk();
  disk.prepare(terms.map(term), term(currentTerm), undefined);
  const core = new RaftCore({
    id: A,
    log: disk,
    hardState: disk.hardState,
    membership: membershipOf([A, B, C]),
    applied: logIndex(0),
    random: () => 0,
    ...options,
  });
  return { core, disk };
}

/** Processes all Ready batches and returns the messages sent. */
export function processAll(server: Server): readonly Message[] {
  const messages: Message[] = [];
  while (server.core.hasReady()) messages.push(...processReady(server, server.core.ready()));
  return messages;
}

/** Processes one Ready batch and returns the messages sent. */
export function processReady({ core, disk }: Server, ready: Ready): readonly Message[] {
  const { messages, write, committed } = ready;
  if (write !== undefined) {
    disk.write(write);
    core.persisted(write.sequence);
  }
  const last = committed.at(-1);
  if (last !== undefined) core.applied(last.index);
  return [...messages, ...(write?.messagesAfter ?? [])];
}

/** Elects A in the next term with B's votes. */
export function elect(server: Server): void {
  const { core } = server;
  core.campaign();
  processAll(server);
  for (const preVote of [true, false]) {
    const elected = term(core.status().term + (preVote ? 1 : 0));
    const vote = { from: B, to: A, term: elected, preVote, granted: true, offersLog: false };
    core.step({ kind: "vote-response", ...vote });
    processAll(server);
  }
}

/** Builds a command entry. */
export function entry(index: number, entryTerm: number): Entry {
  const data = new TextEncoder().encode(`${entryTerm}.${index}`);
  return { index: logIndex(index), term: term(entryTerm), kind: "command", data };
}
