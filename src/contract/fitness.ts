// The parts of a machine that a fitness finding can name.

export const MACHINE_PARTS = [
  "node",
  "disk",
  "log",
  "link",
  "redis-access",
  "redis",
  "sentinel",
  "gateway",
  "supervisor",
  "host",
  "commit",
] as const;

export type MachinePart = (typeof MACHINE_PARTS)[number];

/** A voter counts toward fault tolerance only if all of these work. */
export const VOTER_PARTS: readonly MachinePart[] = ["node", "disk", "log", "redis-access"];

/** What `taskmesh server` finds on its machine, and passes to its node. */
export interface SupervisorProblem {
  /** "host" is advice about the operating system's settings, and does not make the machine unfit. */
  readonly part: Extract<MachinePart, "redis" | "sentinel" | "link" | "gateway" | "host">;
  /** Follows the machine's name and a colon, such as "its Sentinel does not respond". */
  readonly message: string;
  /** For "link": the host, as its node advertises it, whose Redis or Sentinel cannot be reached. */
  readonly peerHost?: string;
  /** The process serves nobody, so the links to it are not to blame. */
  readonly down?: boolean;
}
