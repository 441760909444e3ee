// Raises a new or old log to the minimum mesh version before its leader serves. The queue leader therefore never
// writes an older format.
import { MINIMUM_VERSION } from "../../contract/input/mesh-versions.js";
import { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { LogClock } from "../../queue/log-time/log-clock.js";
import { SUPPORTED_VERSION } from "../../queue/state/mesh-version.js";
import type { QueueMachine } from "../../queue/state/queue-machine.js";
import type { RaftNode } from "../../raft/index.js";

const UPGRADE_REMEDY =
  "upgrade every node to release 0.2 first, or stop all nodes and start them with this release";

export interface MinimumVersionParts {
  readonly raft: Pick<RaftNode, "status" | "propose" | "transferLeadership" | "onSoftState">;
  readonly machine: Pick<QueueMachine, "version" | "lastAtMs">;
  readonly links: { isConnected(nodeId: string): boolean };
  readonly logTime: { readonly clock: Pick<LogClock, "startLeading" | "now"> };
  readonly logger: Logger;
}

export class MinimumVersion {
  readonly #parts: MinimumVersionParts;
  /** The latest version that each member supports, as reported in this term. */
  readonly #reported = new Map<string, number>();

  constructor(parts: MinimumVersionParts) {
    this.#parts = parts;
    parts.raft.onSoftState(() => this.#reported.clear());
  }

  get isReached(): boolean {
    return this.#parts.machine.version.active >= MINIMUM_VERSION;
  }

  /** Call with the hello of a worker that tries to attach before the leader serves. */
  record({ nodeId, speaks, attachedBy }: WorkerHello): void {
    if (attachedBy === "") this.#reported.set(nodeId, speaks);
  }

  /**
   * Proposes the activation once every connected member has reported its version. Returns false if the leader
   * must try again.
   */
  async tryActivate(): Promise<boolean> {
    const { raft, machine, links, logTime, logger } = this.#parts;
    // A log without commands has nothing that an earlier release must be able to read.
    if (machine.lastAtMs === 0) {
      logTime.clock.startLeading();
      return this.#propose(SUPPORTED_VERSION, logTime.clock.now());
    }
    let version = SUPPORTED_VERSION;
    for (const { id } of raft.status().peers) {
      // An offline member that is too old exits when it returns and reads the activation.
      const speaks = links.isConnected(id) ? this.#reported.get(id) : MINIMUM_VERSION;
      if (speaks === undefined) return false;
      if (speaks < MINIMUM_VERSION) {
        logger.error(`cannot lead while ${id} runs a release before 0.2: ${UPGRADE_REMEDY}`);
        this.#reported.delete(id);
        // That member can still serve the mesh, unless it is a learner.
        await raft.transferLeadership(id).catch(() => undefined);
        return false;
      }
      version = Math.min(version, speaks);
    }
    // The queue leader takes the time of the last entry as the end of the previous term.
    return this.#propose(version, machine.lastAtMs);
  }

  #propose(version: number, atMs: number): boolean {
    const { raft, logger } = this.#parts;
    const kind = { $case: "activateVersion", value: { version } } as const;
    const proposal = raft.propose(CommandBatch.encode({ atMs, commands: [{ kind }] }).finish());
    if (proposal.kind !== "accepted") return false;
    proposal.committed.then(
      () =>
        logger.info({ version, logIndex: proposal.index }, "a newer mesh version was activated"),
      // The next leader tries again.
      () => undefined,
    );
    return true;
  }
}
