// Types shared by all scenarios.

export interface Observer {
  readonly onLine: (line: string) => void;
  /** Calls to the learner's code belong to this node from now on. */
  readonly onEnter: (node: string) => void;
}

/** One deterministic simulation. Throws if a property is violated. */
export type Run = (observer?: Observer) => void;
