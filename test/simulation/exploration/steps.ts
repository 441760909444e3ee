// Defines a server's possible next steps: external events, limited by the scope's budget, and message
// deliveries.
import type { MemberChange, Message, NodeId } from "../../../src/raft/core/index.js";
import { describeMessage } from "../raft/trace.js";
import type { Outcome, Server } from "./server.js";

/** How often each event may occur on one path through a scope. The maximum is 7. */
export interface EventBudget {
  /** Election timeouts on any server that is not a leader. */
  readonly campaigns?: number;
  readonly commands?: number;
  /** Leader ticks, which send heartbeats and check the quorum. */
  readonly heartbeats?: number;
  /** Each is followed by a restart. Any prefix of the writes in flight may survive. */
  readonly crashes?: number;
  readonly membershipChanges?: number;
  readonly transfers?: number;
  /** A server receives nothing for an election timeout, so its leader stickiness expires. */
  readonly silences?: number;
  /** Local snapshots, which also compact the log. */
  readonly snapshots?: number;
}

const KINDS = [
  "campaigns",
  "commands",
  "heartbeats",
  "crashes",
  "membershipChanges",
  "transfers",
  "silences",
  "snapshots",
] as const satisfies readonly (keyof EventBudget)[];
/** Three bits for the count, and a guard bit for comparing all counts in one subtraction (see visited.ts). */
const BITS = 4;

const MAX_COUNT = 7;

const costOf = (kind: keyof EventBudget): number => 2 ** (KINDS.indexOf(kind) * BITS);

/** Packs the remaining budget for each kind of event into one number. */
export function packBudget(allowed: EventBudget): number {
  return KINDS.reduce((packed, kind) => packed | ((allowed[kind] ?? 0) * costOf(kind)), 0);
}

export interface Step {
  /** The amount subtracted from the packed budget, or 0 if the step is unlimited. */
  readonly cost: number;
  readonly text: string;
  readonly take: (server: Server, outcome: Outcome) => void;
}

export function isAllowed(budget: number, { cost }: Step): boolean {
  return cost === 0 || (budget & (MAX_COUNT * cost)) !== 0;
}

export const deliveryStep = (message: Message): Step => ({
  cost: 0,
  text: `gets from ${message.from}: ${describeMessage(message).slice(`→ ${message.to} `.length)}`,
  take: (server, outcome) => server.receive(message, outcome),
});

const budgetedStep = (
  kind: keyof EventBudget,
  text: string,
  take: (server: Server, outcome: Outcome) => void,
): Step => ({ cost: costOf(kind), text, take });

const FINISH_WRITE: Step = {
  cost: 0,
  text: "persists its oldest write",
  take: (server, outcome) => server.finishWrite(outcome),
};
const CAMPAIGN = budgetedStep(
  "campaigns",
  "has waited for a leader long enough",
  (server, outcome) => server.campaign(outcome),
);
const COMMAND = budgetedStep("commands", "receives a command", (server, outcome) =>
  server.propose(outcome),
);
const HEARTBEAT = budgetedStep("heartbeats", "ticks as the leader", (server, outcome) =>
  server.tick(1, outcome),
);
const SILENCE = budgetedStep(
  "silences",
  "receives nothing for an election timeout",
  (server, outcome) => server.tick(server.settings.electionTicks ?? 1, outcome),
);
const SNAPSHOT = budgetedStep(
  "snapshots",
  "takes a snapshot and compacts its log",
  (server, outcome) => server.compact(outcome),
);

const crashStep = (survivingWrites: number, totalWrites: number): Step =>
  budgetedStep(
    "crashes",
    totalWrites === 0
      ? "crashes and restarts"
      : `crashes and restarts with ${survivingWrites} of ${totalWrites} writes`,
    (server, outcome) => server.crash(survivingWrites, outcome),
  );

const membershipChangeStep = (changes: readonly MemberChange[]): Step => {
  const descriptions = changes.map((each) =>
    each.kind === "remove" ? `remove ${each.id}` : `${each.kind} ${each.member.id}`,
  );
  return budgetedStep(
    "membershipChanges",
    `proposes a membership change: ${descriptions.join()}`,
    (server, outcome) => server.change(changes, outcome),
  );
};

const transferStep = (to: NodeId): Step =>
  budgetedStep("transfers", `starts a leadership transfer to ${to}`, (server, outcome) =>
    server.transfer(to, outcome),
  );

/**
 * A server with this many writes in flight accepts no input until one finishes. Otherwise each redelivered
 * message could add another write.
 */
const MAX_WRITES = 2;

export const isBusy = ({ writes }: Server): boolean => writes.length >= MAX_WRITES;

/** Returns a server's possible steps other than message deliveries. The caller checks the budget. */
export function stepsOf(
  server: Server,
  changes: readonly (readonly MemberChange[])[],
): readonly Step[] {
  const { core, writes, machine, disk } = server;
  const status = core?.status();
  const steps: Step[] = [];
  if (writes.length > 0) steps.push(FINISH_WRITE);
  for (let survivingWrites = 0; survivingWrites <= writes.length; survivingWrites += 1)
    steps.push(crashStep(survivingWrites, writes.length));
  if (isBusy(server)) return steps;
  if (machine.appliedIndex >= disk.firstIndex()) steps.push(SNAPSHOT);
  if (status?.role !== "leader") return [...steps, CAMPAIGN, SILENCE];
  const others = status.membership.voters.filter(({ id }) => id !== server.id);
  steps.push(
    COMMAND,
    HEARTBEAT,
    ...changes.map(membershipChangeStep),
    ...others.map(({ id }) => transferStep(id)),
  );
  return steps;
}
