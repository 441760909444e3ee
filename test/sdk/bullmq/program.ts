// A BullMQ program that runs unchanged on every backend.
import type { Application } from "./application.js";

export interface Program {
  readonly title: string;
  /** Returns what it observed, all of which must be equal on Redis and on a mesh. */
  run(app: Application): Promise<object>;
  /** The part of the observation that shows that the program did what its title says. */
  readonly expected: object;
}
