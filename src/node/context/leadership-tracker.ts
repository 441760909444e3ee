// Opens the queue leader once this node is elected and has applied the first entry of its term, and closes it
// when the term ends. Forwarding and the worker look up the current leader here.
import { setTimeout as sleep } from "node:timers/promises";
import type { Leadership, LeadershipView } from "../api/handlers.js";
import { QueueError } from "../../contract/errors.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import type { RaftNode, SoftState } from "../../raft/index.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { LeaderSessions } from "./leader-sessions.js";
import type { VersionActivator } from "./version-activator.js";
import type { AppliedEntry } from "../../queue/state/queue-machine.js";

/** Retry delay after Raft rejects a proposal, for example during a leadership transfer. */
const PROPOSAL_RETRY_MS = 50;

export interface LeadershipOptions {
  readonly raft: RaftNode;
  readonly sessions: LeaderSessions;
  readonly versions: Pick<VersionActivator, "hasMinimum" | "raiseToMinimum">;
  readonly addressOf: (nodeId: string) => string | undefined;
  /** Builds the leader of a term that began with the entry at `startIndex`. */
  readonly openLeader: (startIndex: number, onLost: (reason: string) => void) => QueueLeader;
  /** A command that changes nothing. */
  readonly emptyCommand: () => Uint8Array;
  readonly logger: Logger;
}

export class LeadershipTracker implements LeadershipView {
  readonly #options: LeadershipOptions;
  readonly #listeners = new Set<() => void>();
  #leader: QueueLeader | undefined;
  #closing: Promise<void> = Promise.resolve();
  #isStopped = false;

  constructor(options: LeadershipOptions) {
    this.#options = options;
    options.raft.onSoftState((state) => this.#onSoftStateChange(state));
  }

  /** This node's queue leader. Undefined if it does not lead, or has only just been elected. */
  get leader(): QueueLeader | undefined {
    return this.#leader;
  }

  /** @throws QueueError "not_leader" */
  requireLeader(): QueueLeader {
    if (this.#leader === undefined) {
      throw new QueueError("not_leader", "this node is not the leader");
    }
    return this.#leader;
  }

  /** The leader as this node knows it. Also "unknown" between an election and the first applied entry. */
  leadership(): Leadership {
    if (this.#leader !== undefined) return { kind: "self" };
    const { role, leader } = this.#options.raft.softState;
    if (role === "leader" || leader === undefined) return { kind: "unknown" };
    const address = this.#options.addressOf(leader);
    return address === undefined ? { kind: "unknown" } : { kind: "other", id: leader, address };
  }

  /**
   * Calls `listener` after each change of `leadership()`.
   * @returns a function that unsubscribes
   */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Passes an applied entry to the open leader, or opens one at the first entry of the term. */
  entryApplied({ index, term, changes }: AppliedEntry): void {
    if (this.#leader !== undefined) {
      this.#leader.committed(changes);
      return;
    }
    const { role, term: currentTerm } = this.#options.raft.softState;
    // At the first entry of this term, all earlier entries are applied, so the tables are complete.
    if (role === "leader" && term === currentTerm) this.#open(index);
  }

  /** Closes the leader, if there is one. Resolves once its last write to Redis has finished. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#close();
    await this.#closing;
  }

  #onSoftStateChange({ role, leader, term }: SoftState): void {
    this.#options.logger.info({ term, leaderId: leader, role }, "raft role");
    this.#close();
    this.#notify();
  }

  #open(startIndex: number): void {
    if (this.#isStopped) return;
    const term = this.#options.raft.softState.term;
    const isCurrent = (): boolean =>
      !this.#isStopped &&
      this.#leader === undefined &&
      this.#options.raft.softState.role === "leader" &&
      this.#options.raft.softState.term === term;
    // Wait for the previous leader's write to Redis, because the writes of one process must not overlap.
    void this.#closing.then(async () => {
      const { versions } = this.#options;
      // The leader then opens at the entry that activates the version.
      while (isCurrent() && !versions.hasMinimum) {
        if (await versions.raiseToMinimum()) return;
        await sleep(PROPOSAL_RETRY_MS, undefined, { ref: false });
      }
      if (!isCurrent()) return;
      const leader = this.#options.openLeader(startIndex, (reason) => {
        if (this.#leader === leader) this.#restart(reason);
      });
      this.#leader = leader;
      leader.start();
      this.#options.sessions.serve(leader);
      this.#options.logger.info({ term, logIndex: startIndex }, "leading the mesh");
      this.#notify();
    });
  }

  /** The leader's view of the log is no longer reliable. A new one is opened at the next entry. */
  #restart(reason: string): void {
    this.#options.logger.warn({ reason }, "restarting the leader's scheduler");
    this.#close();
    this.#notify();
    this.#proposeBarrier();
  }

  /** Proposes an empty command. Once it is applied, so is everything before it. */
  #proposeBarrier(): void {
    const { raft } = this.#options;
    if (this.#isStopped || this.#leader !== undefined || raft.softState.role !== "leader") return;
    const barrier = raft.propose(this.#options.emptyCommand());
    if (barrier.kind === "accepted") barrier.committed.catch(() => undefined);
    else setTimeout(() => this.#proposeBarrier(), PROPOSAL_RETRY_MS).unref();
  }

  #close(): void {
    const leader = this.#leader;
    if (leader === undefined) return;
    this.#leader = undefined;
    this.#options.sessions.serve(undefined);
    this.#closing = leader.close().catch((error: unknown) => {
      this.#options.logger.error({ err: error }, "the leader did not shut down cleanly");
    });
  }

  #notify(): void {
    for (const listener of this.#listeners) listener();
  }
}
