// Tracks how long each follower has been responsive or silent, and how quickly it catches up (§4.2.1). Time is
// passed in as increments, so that a leader that was frozen does not consider its followers dead.
import type { RaftStatus } from "../../raft/index.js";

export interface MemberWatchOptions {
  /** A member is silent after this long without a response. */
  readonly aliveWithinMs: number;
  /** A member that finishes a replication round within this time is caught up. */
  readonly roundMs: number;
}

export interface MemberState {
  readonly alive: boolean;
  readonly aliveForMs: number;
  readonly silentForMs: number;
  readonly caughtUp: boolean;
}

interface Follower {
  /** Whether it has ever responded. */
  hasResponded: boolean;
  /** Time since its last response, or since tracking began. */
  sinceResponseMs: number;
  aliveForMs: number;
  /** The round ends at this index, the leader's last when the round began. */
  roundEndIndex: number;
  roundElapsedMs: number;
  caughtUp: boolean;
}

const UNKNOWN: MemberState = {
  alive: false,
  aliveForMs: 0,
  silentForMs: 0,
  caughtUp: false,
};

/** Use a new instance for each term of leadership. */
export class MemberWatch {
  readonly #options: MemberWatchOptions;
  readonly #followers = new Map<string, Follower>();

  constructor(options: MemberWatchOptions) {
    this.#options = options;
  }

  /** @param elapsedMs time since the last call, excluding stalls of this process */
  observe({ peers, lastIndex }: Pick<RaftStatus, "peers" | "lastIndex">, elapsedMs: number): void {
    const peerIds = new Set<string>(peers.map(({ id }) => id));
    for (const id of this.#followers.keys()) if (!peerIds.has(id)) this.#followers.delete(id);
    for (const { id, match, recentActive } of peers) {
      const follower = this.#followers.get(id) ?? newFollower(lastIndex);
      this.#followers.set(id, follower);
      follower.hasResponded ||= recentActive;
      follower.sinceResponseMs = recentActive ? 0 : follower.sinceResponseMs + elapsedMs;
      follower.aliveForMs = this.#isAlive(follower) ? follower.aliveForMs + elapsedMs : 0;
      follower.roundElapsedMs += elapsedMs;
      if (match >= follower.roundEndIndex) {
        follower.caughtUp = follower.roundElapsedMs <= this.#options.roundMs;
        follower.roundEndIndex = lastIndex;
        follower.roundElapsedMs = 0;
      } else if (follower.roundElapsedMs > this.#options.roundMs) {
        follower.caughtUp = false;
      }
    }
  }

  /** A member that was never seen is reported as not alive. */
  stateOf(id: string): MemberState {
    const follower = this.#followers.get(id);
    if (follower === undefined) return UNKNOWN;
    const { sinceResponseMs, aliveForMs, caughtUp } = follower;
    const alive = this.#isAlive(follower);
    return {
      alive,
      aliveForMs,
      silentForMs: alive ? 0 : sinceResponseMs,
      caughtUp,
    };
  }

  #isAlive({ hasResponded, sinceResponseMs }: Follower): boolean {
    return hasResponded && sinceResponseMs <= this.#options.aliveWithinMs;
  }
}

function newFollower(lastIndex: number): Follower {
  return {
    hasResponded: false,
    sinceResponseMs: 0,
    aliveForMs: 0,
    roundEndIndex: lastIndex,
    roundElapsedMs: 0,
    caughtUp: false,
  };
}
