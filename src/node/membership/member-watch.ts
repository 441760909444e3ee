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

interface Track {
  /** Whether it has ever responded. */
  answered: boolean;
  /** Time since its last response, or since tracking began. */
  sinceResponseMs: number;
  aliveForMs: number;
  /** The round ends at this index, the leader's last when the round began. */
  roundEnd: number;
  roundTookMs: number;
  caughtUp: boolean;
}

const UNKNOWN: MemberState = { alive: false, aliveForMs: 0, silentForMs: 0, caughtUp: false };

/** Use a new instance for each term of leadership. */
export class MemberWatch {
  readonly #options: MemberWatchOptions;
  readonly #tracks = new Map<string, Track>();

  constructor(options: MemberWatchOptions) {
    this.#options = options;
  }

  /** @param elapsedMs time since the last call, excluding stalls of this process */
  observe({ peers, lastIndex }: Pick<RaftStatus, "peers" | "lastIndex">, elapsedMs: number): void {
    const known = new Set<string>(peers.map(({ id }) => id));
    for (const id of this.#tracks.keys()) if (!known.has(id)) this.#tracks.delete(id);
    for (const { id, match, recentActive } of peers) {
      const track = this.#tracks.get(id) ?? newTrack(lastIndex);
      this.#tracks.set(id, track);
      track.answered ||= recentActive;
      track.sinceResponseMs = recentActive ? 0 : track.sinceResponseMs + elapsedMs;
      track.aliveForMs = this.#isAlive(track) ? track.aliveForMs + elapsedMs : 0;
      track.roundTookMs += elapsedMs;
      if (match >= track.roundEnd) {
        track.caughtUp = track.roundTookMs <= this.#options.roundMs;
        track.roundEnd = lastIndex;
        track.roundTookMs = 0;
      } else if (track.roundTookMs > this.#options.roundMs) {
        track.caughtUp = false;
      }
    }
  }

  /** A member that was never seen is reported as not alive. */
  stateOf(id: string): MemberState {
    const track = this.#tracks.get(id);
    if (track === undefined) return UNKNOWN;
    const { sinceResponseMs, aliveForMs, caughtUp } = track;
    const alive = this.#isAlive(track);
    return { alive, aliveForMs, silentForMs: alive ? 0 : sinceResponseMs, caughtUp };
  }

  #isAlive({ answered, sinceResponseMs }: Track): boolean {
    return answered && sinceResponseMs <= this.#options.aliveWithinMs;
  }
}

function newTrack(lastIndex: number): Track {
  return {
    answered: false,
    sinceResponseMs: 0,
    aliveForMs: 0,
    roundEnd: lastIndex,
    roundTookMs: 0,
    caughtUp: false,
  };
}
