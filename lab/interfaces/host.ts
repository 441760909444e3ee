// What every simulated process gets from its environment.

/** A process's only access to time, randomness and the network. */
export interface Host {
  readonly id: string;
  /** Milliseconds on this process's clock. Its origin is arbitrary, and changes on a restart. */
  now(): number;
  /** Uniform in [0, 1). */
  random(): number;
  /** Sends a copy of any JSON value. The trace shows an object's `type` field first. */
  send(to: string, message: unknown): void;
  /** Calls `onTimer(name)` once after the delay. Replaces a pending timer of the same name. */
  setTimer(name: string, delayMs: number): void;
  clearTimer(name: string): void;
}
