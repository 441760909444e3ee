// Node processes stopped and started on purpose. Whoever started them does it: a gateway alone cannot.

export type ProcessAction = "freeze" | "resume" | "kill" | "restart";

/** What was done to a process, and not undone. */
export type HeldState = "frozen" | "stopped";

export interface ProcessControl {
  /** Nodes whose processes stand still or are down on purpose. */
  readonly held: ReadonlyMap<string, HeldState>;
  /** Called whenever `held` has changed. */
  onHeld(listener: () => void): void;
  /**
   * @param forMs after which it is undone by itself; 0: not by itself
   * @throws ProcessRefusal
   */
  act(id: string, action: ProcessAction, forMs: number): Promise<void>;
  /**
   * Lets all go on that were frozen, and starts those that were killed; their names.
   * @throws ProcessRefusal
   */
  releaseAll(): Promise<readonly string[]>;
}

export type ProcessRejectionReason =
  /** No such node was started together with this gateway. */
  | "unknown"
  /** It has not become ready since the mesh was started. */
  | "starting"
  /** Only a process that runs can be frozen. */
  | "not-running"
  /** Whoever started this gateway does not answer, or is stopping. */
  | "no-answer";

/** Thrown where nothing was done to the process of a node. */
export class ProcessRefusal extends Error {
  override readonly name = "ProcessRefusal";

  constructor(readonly reason: ProcessRejectionReason) {
    super(`the process was not changed: ${reason}`);
  }
}

/** What whoever asks is told where nobody supervises the nodes. */
export const NOT_SUPERVISED =
  "this gateway does not manage the nodes: only processes run by `taskmesh up` can be frozen or killed";
