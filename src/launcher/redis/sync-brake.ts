// Decides when a replica whose full syncs fail may try again. Redis retries immediately, and each attempt makes the
// primary fork and send all of its data.

const MAX_ATTEMPTS = 3;
const INITIAL_PAUSE_MS = 30_000;
const MAX_PAUSE_MS = 600_000;

export interface SyncObservation {
  /** The full syncs started since the replica was last in sync, including the one in flight. */
  readonly attempts: number;
  readonly isLinkUp: boolean;
  /** A replica with a full disk can neither store a copy nor log its attempts. */
  readonly isDiskFull: boolean;
  /** Describes whatever could make the next attempt succeed. A change ends the pause. */
  readonly circumstances: string;
}

export class SyncBrake {
  #pause: { readonly untilMs: number; readonly circumstances: string } | undefined;
  #pauseMs = INITIAL_PAUSE_MS;
  #allowedAttempts = MAX_ATTEMPTS;
  #hasPaused = false;

  /** Whether syncs have failed repeatedly, and none has succeeded since. */
  get isFailing(): boolean {
    return this.#hasPaused;
  }

  shouldPause(observation: SyncObservation, nowMs: number): boolean {
    const { attempts, isLinkUp, isDiskFull, circumstances } = observation;
    if (isLinkUp) {
      this.#pause = undefined;
      this.#pauseMs = INITIAL_PAUSE_MS;
      this.#allowedAttempts = MAX_ATTEMPTS;
      this.#hasPaused = false;
    } else if (this.#pause !== undefined) {
      if (nowMs >= this.#pause.untilMs || circumstances !== this.#pause.circumstances) {
        this.#pause = undefined;
        this.#allowedAttempts = attempts + 1;
      }
    } else if (attempts > this.#allowedAttempts || isDiskFull) {
      this.#pause = { untilMs: nowMs + this.#pauseMs, circumstances };
      this.#pauseMs = Math.min(2 * this.#pauseMs, MAX_PAUSE_MS);
      this.#hasPaused = true;
    }
    return this.#pause !== undefined;
  }
}
