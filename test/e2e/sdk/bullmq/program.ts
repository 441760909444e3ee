// A BullMQ program that runs unchanged on every backend.
import type { Application } from "./application.js";

export interface Program {
  readonly title: string;
  /** Returns the program's observations, which must be equal on Redis and on a mesh. */
  run(app: Application): Promise<object>;
  /** The subset of the observations that confirms the behaviour in the title. */
  readonly expected: object;
}
