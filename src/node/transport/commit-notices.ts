// Delays messages that only announce a commit, if the follower does not need it yet. The next append carries
// the same commit index, which saves two messages per follower. Raft tolerates any delay.
import { DEFER_MS } from "../../queue/state/deferral.js";
import type { Message, RaftTransport } from "../../raft/index.js";

/** More than the entries that a leader has in flight. */
const REMEMBERED_ENTRIES = 32;

export class CommitNotices implements RaftTransport {
  readonly #links: RaftTransport;
  /** Recent entries whose commit may be announced late, each with the nodes that are exempt. */
  readonly #deferrable = new Map<number, readonly string[]>();
  /** The commit index that each peer was last sent in an append. */
  readonly #announced = new Map<string, number>();
  /** The newest notice for each peer. */
  readonly #held = new Map<string, Message>();
  #timer: NodeJS.Timeout | undefined;

  constructor(links: RaftTransport) {
    this.#links = links;
  }

  /** Marks an entry whose commit only `assignees` need to learn of immediately. */
  mayDefer(index: number, assignees: readonly string[]): void {
    this.#deferrable.set(index, assignees);
    for (const oldest of this.#deferrable.keys()) {
      if (this.#deferrable.size <= REMEMBERED_ENTRIES) break;
      this.#deferrable.delete(oldest);
    }
  }

  send(messages: readonly Message[]): void {
    const now = messages.filter((message) => !this.#hold(message));
    if (now.length > 0) this.#links.send(now);
    if (this.#held.size > 0) {
      this.#timer ??= setTimeout(() => this.#flush(), DEFER_MS);
    } else {
      this.stop();
    }
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #hold(message: Message): boolean {
    if (message.kind !== "append-request") return false;
    const { to, entries, leaderCommit } = message;
    if (entries.length === 0 && this.#canWait(to, leaderCommit)) {
      this.#held.set(to, message);
      return true;
    }
    this.#held.delete(to);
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
    const held = [...this.#held.values()];
    this.#held.clear();
    for (const message of held) {
      if (message.kind === "append-request") this.#announced.set(message.to, message.leaderCommit);
    }
    this.#links.send(held);
  }
}
