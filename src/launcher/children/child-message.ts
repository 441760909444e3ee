// The arguments and IPC messages that the launcher exchanges with its children.
import { fileURLToPath } from "node:url";
import type { SupervisorAdvice, SupervisorProblem } from "../../contract/fitness.js";
import type {
  HeldState,
  ProcessAction,
  ProcessRejectionReason,
} from "../../gateway/process-control.js";

// IPC messages between `up` and its children.

export type ChildMessage =
  /** The child has started. From now on, its health endpoint reports readiness. */
  | { readonly kind: "started" }
  /** The child cannot start or continue. `exitLine` gives the reason. */
  | { readonly kind: "failed"; readonly exitLine: string }
  /** The addresses of the Raft voters. A node sends them at startup and on every change. */
  | { readonly kind: "voters"; readonly addresses: readonly string[] }
  /** A node's response to a "machine" message. */
  | ({ readonly kind: "advice" } & SupervisorAdvice)
  /** A node has reloaded its handlers, or `fault` explains why it could not. */
  | { readonly kind: "handlers-renewed"; readonly fault: string | undefined }
  | ProcessRequest;

/** A gateway's request to act on node processes. */
export interface ProcessRequest {
  readonly kind: "process";
  /** Request ID, echoed in the response. */
  readonly request: number;
  readonly order: ProcessCommand;
}

export type ProcessCommand =
  | { readonly id: string; readonly action: ProcessAction; readonly forMs: number }
  | { readonly action: "release-all" };

/** The IDs of the affected nodes, or the reason for rejecting the request. */
export type ProcessOutcome = readonly string[] | ProcessRejectionReason;

export interface HeldNode {
  readonly id: string;
  readonly state: HeldState;
  /** Undefined while the node has no process. */
  readonly pid: number | undefined;
}

export type ParentMessage =
  /** Tells a node to reload its handlers. */
  | { readonly kind: "renew-handlers" }
  /** Tells a node what `server` has just checked on its machine. Sent once per second, even if nothing is wrong. */
  | { readonly kind: "machine"; readonly problems: readonly SupervisorProblem[] }
  /** The nodes that a chaos action is holding. Sent on every change. */
  | { readonly kind: "held"; readonly held: readonly HeldNode[] }
  | { readonly kind: "answer"; readonly request: number; readonly outcome: ProcessOutcome };

// Command-line arguments for the children of `up`: heap limits and the command to run.

/** Half of V8's default. An idle process never releases its semi-space, so this saves about 20 MB. */
const SEMI_SPACE_MB = 8;

/**
 * @param command the CLI command and its arguments
 * @param heapMb JavaScript heap limit
 * @param file the config file, if any
 */
export function childArguments(
  command: readonly string[],
  heapMb: number,
  file: string | undefined,
): string[] {
  const main = fileURLToPath(new URL("../../cli/child.js", import.meta.url));
  const heapFlags = [`--max-old-space-size=${heapMb}`, `--max-semi-space-size=${SEMI_SPACE_MB}`];
  return [...heapFlags, main, ...command, ...(file === undefined ? [] : ["--config", file])];
}
