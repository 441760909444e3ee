// The result of checking an exercise. It crosses from the check's thread to the terminal and the trace page.

export type Verdict =
  { readonly kind: "passed"; readonly runs: number; readonly calls: number } | Failure;

export interface Failure {
  readonly kind: "failed";
  readonly property: { readonly name: string; readonly meaning: string };
  readonly detail: string;
  /** The failing run, after shrinking. Empty if the code did not run. */
  readonly steps: readonly TraceStep[];
}

export interface TraceStep {
  /**
   * - "fault": an action of the simulator.
   * - "event": a change that matters to users, such as an election.
   * - "hazard": the code did something unsafe, which has not yet caused harm.
   * - "message", "lost": a message arrives at `node`, or is dropped on its way there.
   * - "call", "log": a result of the learner's code, or its console output.
   * - "detail": anything else, such as a timer.
   */
  readonly kind:
    "fault" | "event" | "hazard" | "message" | "lost" | "call" | "log" | "detail" | "violation";
  readonly timeMs: number;
  /** Empty if the step belongs to no node. */
  readonly node: string;
  readonly from?: string | undefined;
  readonly text: string;
  readonly nodes: readonly NodeView[];
}

export interface NodeView {
  readonly id: string;
  readonly condition: "up" | "down" | "frozen";
  readonly state: string;
  /** The nodes that its messages cannot reach. */
  readonly cutFrom?: readonly string[];
  readonly log?: LogView;
}

/** The log on a node's disk. */
export interface LogView {
  readonly firstIndex: number;
  readonly entries: readonly { readonly term: number; readonly command: string | null }[];
  readonly appliedIndex: number;
}
