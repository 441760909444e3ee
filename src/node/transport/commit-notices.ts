// Delays messages that only announce a commit, if the follower does not need it yet. The next append or heartbeat
// carries the same commit index, which saves two messages per follower. Raft tolerates any delay.
import { DEFER_MS, DeferralTimer } from "../../queue/state/deferral.js";
import type { Message, RaftTransport } from "../../raft/index.js";

/** More than the entries that a leader has in flight. */
const MAX_DEFERRABLE_ENTRIES = 32;

export class CommitNotices implements RaftTransport {
  readonly #links: RaftTransport;
  /** Recent entries whose commit may be announced late, each with the nodes that are exempt. */
  readonly #deferrable = new Map<number, { assignees: readonly string[]; delayMs: number }>();
  /** The commit index that each peer was last sent in an append. */
  readonly #announced = new Map<string, number>();
  /** The newest notice for each peer. */
  readonly #deferred = new Map<string, Message>();
  readonly #timer = new DeferralTimer(() => this.#flush());

  constructor(links: RaftTransport) {
    this.#links = links;
  }

  /** Marks an entry whose commit only `assignees` need to learn of immediately. */
  markDeferrable(index: number, assignees: readonly string[], delayMs = DEFER_MS): void {
    this.#deferrable.set(index, { assignees, delayMs });
    for (const oldest of this.#deferrable.keys()) {
      if (this.#deferrable.size <= MAX_DEFERRABLE_ENTRIES) break;
      this.#deferrable.delete(oldest);
    }
  }

  send(messages: readonly Message[]): void {
    const immediate = messages.filter((message) => !this.#tryDefer(message));
    if (immediate.length > 0) this.#links.send(immediate);
    if (this.#deferred.size === 0) this.stop();
  }

  stop(): void {
    this.#timer.stop();
  }

  #tryDefer(message: Message): boolean {
    if (message.kind === "heartbeat") this.#dropAnnounced(message.to, message.commit);
    if (message.kind !== "append-request") return false;
    const { to, entries, leaderCommit } = message;
    const delayMs = entries.length === 0 ? this.#delayMsOf(to, leaderCommit) : 0;
    if (delayMs > 0) {
      this.#timer.fireWithin(delayMs);
      this.#deferred.set(to, message);
      return true;
    }
    this.#deferred.delete(to);
    this.#announced.set(to, leaderCommit);
    return false;
  }

  #dropAnnounced(peer: string, commit: number): void {
    const notice = this.#deferred.get(peer);
    if (notice?.kind !== "append-request" || notice.leaderCommit > commit) return;
    this.#deferred.delete(peer);
    this.#announced.set(peer, notice.leaderCommit);
  }

  /** 0 if the peer must be notified now. */
  #delayMsOf(peer: string, commit: number): number {
    const announced = this.#announced.get(peer) ?? commit;
    let delayMs = announced < commit ? Infinity : 0;
    for (let index = announced + 1; index <= commit; index += 1) {
      const entry = this.#deferrable.get(index);
      if (entry === undefined || entry.assignees.includes(peer)) return 0;
      delayMs = Math.min(delayMs, entry.delayMs);
    }
    return delayMs;
  }

  #flush(): void {
    const deferred = [...this.#deferred.values()];
    this.#deferred.clear();
    for (const message of deferred) {
      if (message.kind === "append-request") this.#announced.set(message.to, message.leaderCommit);
    }
    this.#links.send(deferred);
  }
}
