// Delays messages that only announce a commit, if the follower does not need it yet. The next append carries
// the same commit index, which saves two messages per follower. Raft tolerates any delay.
import { DEFER_MS } from "../../queue/state/deferral.js";
import type { Message, RaftTransport } from "../../raft/index.js";

/** More than the entries that a leader has in flight. */
const MAX_DEFERRABLE_ENTRIES = 32;

export class CommitNotices implements RaftTransport {
  readonly #links: RaftTransport;
  /** Recent entries whose commit may be announced late, each with the nodes that are exempt. */
  readonly #deferrable = new Map<number, readonly string[]>();
  /** The commit index that each peer was last sent in an append. */
  readonly #announced = new Map<string, number>();
  /** The newest notice for each peer. */
  readonly #deferred = new Map<string, Message>();
  #timer: NodeJS.Timeout | undefined;

  constructor(links: RaftTransport) {
    this.#links = links;
  }

  /** Marks an entry whose commit only `assignees` need to learn of immediately. */
  markDeferrable(index: number, assignees: readonly string[]): void {
    this.#deferrable.set(index, assignees);
    for (const oldest of this.#deferrable.keys()) {
      if (this.#deferrable.size <= MAX_DEFERRABLE_ENTRIES) break;
      this.#deferrable.delete(oldest);
    }
  }

  send(messages: readonly Message[]): void {
    const immediate = messages.filter((message) => !this.#tryDefer(message));
    if (immediate.length > 0) this.#links.send(immediate);
    if (this.#deferred.size > 0) {
      this.#timer ??= setTimeout(() => this.#flush(), DEFER_MS);
    } else {
      this.stop();
    }
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #tryDefer(message: Message): boolean {
    if (message.kind !== "append-request") return false;
    const { to, entries, leaderCommit } = message;
    if (entries.length === 0 && this.#canWait(to, leaderCommit)) {
      this.#deferred.set(to, message);
      return true;
    }
    this.#deferred.delete(to);
    this.#announced.set(to, leaderCommit);
    return false;
  }

  #canWait(peer: string, commit: number): boolean {
    const announced = this.#announced.get(peer) ?? commit;
    for (let index = announced + 1; index <= commit; index += 1) {
      if (this.#deferrable.get(index)?.includes(peer) !== false) return false;
    }
    return announced < commit;
  }

  #flush(): void {
    this.#timer = undefined;
    const deferred = [...this.#deferred.values()];
    this.#deferred.clear();
    for (const message of deferred) {
      if (message.kind === "append-request") this.#announced.set(message.to, message.leaderCommit);
    }
    this.#links.send(deferred);
  }
}
