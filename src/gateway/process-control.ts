// The interface for freezing, killing and restarting node processes. The supervisor that started them
// implements it, because a gateway cannot do so alone.

export type ProcessAction = "freeze" | "resume" | "kill" | "restart";

/** An injected process fault that is still in effect. */
export type HeldState = "frozen" | "stopped";

export interface ProcessControl {
  /** The nodes that are currently frozen or killed. */
  readonly held: ReadonlyMap<string, HeldState>;
  /** Called whenever `held` has changed. */
  onHeldChange(listener: () => void): void;
  /**
   * @param forMs time until the action is undone automatically; 0 means never
   * @throws ProcessRejection
   */
  perform(id: string, action: ProcessAction, forMs: number): Promise<void>;
  /**
   * Resumes all frozen nodes and restarts all killed ones. Returns their IDs.
   * @throws ProcessRejection
   */
  releaseAll(): Promise<readonly string[]>;
}

export type ProcessRejectionReason =
  /** The gateway's supervisor did not start this node. */
  | "unknown"
  /** The node has not become ready since the mesh started. */
  | "starting"
  /** Only a running process can be frozen. */
  | "not-running"
  /** The gateway's supervisor is not responding or is stopping. */
  | "no-answer";

/** Thrown if an action on a node's process was not performed. */
export class ProcessRejection extends Error {
  override readonly name = "ProcessRejection";

  constructor(readonly reason: ProcessRejectionReason) {
    super(`the process was not changed: ${reason}`);
  }
}

/** The error message if the nodes have no supervisor. */
export const NOT_SUPERVISED =
  "this gateway does not manage the nodes: only processes run by `taskmesh up` can be frozen or killed";
