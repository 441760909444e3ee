// Raises the mesh version. The activation is a log entry, so all nodes switch at the same index and later leaders know
// of it.
import { MINIMUM_VERSION } from "../../contract/input/mesh-versions.js";
import { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import { SUPPORTED_VERSION } from "../../queue/state/mesh-version.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import type { RaftNode } from "../../raft/index.js";

export interface VersionActivatorParts {
  readonly raft: Pick<RaftNode, "status" | "propose">;
  readonly machine: Pick<QueueMachine, "version" | "lastAtMs">;
  /** Undefined while this node does not serve as the leader. */
  readonly leader: () => Pick<QueueLeader, "workers" | "command"> | undefined;
  /** Starts the clock of a new log, and returns its time. */
  readonly startClock: () => number;
  /** Rejects if a node is running that the minimum version would stop. */
  readonly checkPeers: () => Promise<void>;
  readonly logger: Logger;
}

export class VersionActivator {
  readonly #parts: VersionActivatorParts;
  #isProposing = false;

  constructor(parts: VersionActivatorParts) {
    this.#parts = parts;
  }

  /** A leader serves only from the minimum version on, so it never writes an older format. */
  get hasMinimum(): boolean {
    return this.#parts.machine.version.active >= MINIMUM_VERSION;
  }

  /**
   * Proposes the minimum version, or the latest for a new log. Returns false if Raft rejected the proposal.
   * @throws what `checkPeers` does
   */
  async raiseToMinimum(): Promise<boolean> {
    const { raft, machine, startClock, checkPeers } = this.#parts;
    if (machine.lastAtMs !== 0) await checkPeers();
    const [version, atMs] =
      machine.lastAtMs === 0
        ? [SUPPORTED_VERSION, startClock()]
        : [MINIMUM_VERSION, machine.lastAtMs];
    const commands = [{ kind: activationOf(version) }];
    const proposal = raft.propose(CommandBatch.encode({ atMs, commands }).finish());
    if (proposal.kind !== "accepted") return false;
    void this.#report(version, proposal.committed);
    return true;
  }

  /** Proposes the latest version that every member supports. Call it when a member attaches or is removed. */
  check(): void {
    const leader = this.#parts.leader();
    if (leader === undefined || this.#isProposing) return;
    const { voters, outgoing, learners } = this.#parts.raft.status().membership;
    const spoken = [...voters, ...outgoing, ...learners].map(({ id }) => {
      const worker = leader.workers.get(id);
      return worker?.connected === true ? worker.hello.speaks : MINIMUM_VERSION;
    });
    const version = Math.min(SUPPORTED_VERSION, ...spoken);
    if (version <= this.#parts.machine.version.active) return;
    this.#isProposing = true;
    void this.#report(version, leader.command(activationOf(version))).then(
      () => (this.#isProposing = false),
    );
  }

  #report(version: number, committed: Promise<unknown>): Promise<void> {
    const { logger } = this.#parts;
    return committed.then(
      () => logger.info({ version }, "a newer mesh version was activated"),
      // The next leader tries again.
      (error: unknown) => logger.debug({ err: error }, "the version was not activated"),
    );
  }
}

function activationOf(version: number) {
  return { $case: "activateVersion", value: { version } } as const;
}
