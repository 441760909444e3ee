// The arguments and IPC messages that the launcher exchanges with its children.
import { fileURLToPath } from "node:url";
import type {
  HeldState,
  ProcessAction,
  ProcessRejectionReason,
} from "../../gateway/process-control.js";

// What `up` and its children tell each other over their IPC channel.

export type ChildMessage =
  /** Started: from here on its own health tells whether it is ready. */
  | { readonly kind: "started" }
  /** Cannot start or go on; the line says why. */
  | { readonly kind: "failed"; readonly exitLine: string }
  /** The keeper's Redis runs under this pid. */
  | { readonly kind: "redis"; readonly pid: number }
  /** A node has taken up the newest code of its handlers, or why it cannot. */
  | { readonly kind: "handlers-renewed"; readonly fault: string | undefined }
  | ProcessRequest;

/** A gateway asks for something to be done to the processes of nodes. */
export interface ProcessRequest {
  readonly kind: "process";
  /** Comes back with the answer. */
  readonly request: number;
  readonly order: ProcessOrder;
}

export type ProcessOrder =
  | { readonly id: string; readonly action: ProcessAction; readonly forMs: number }
  | { readonly action: "release-all" };

/** Names of the nodes that it was done to, or why it was done to none. */
export type ProcessOutcome = readonly string[] | ProcessRejectionReason;

export interface HeldNode {
  readonly id: string;
  readonly state: HeldState;
  /** Undefined while it has no process. */
  readonly pid: number | undefined;
}

export type ParentMessage =
  /** A node is to take up the newest code of its handlers. */
  | { readonly kind: "renew-handlers" }
  /** What is held now, sent at each change. */
  | { readonly kind: "held"; readonly held: readonly HeldNode[] }
  | { readonly kind: "answer"; readonly request: number; readonly outcome: ProcessOutcome };

/** The message of a child, or undefined for something else. */
export function parseChildMessage(value: unknown): ChildMessage | undefined {
  if (typeof value !== "object" || value === null || !("kind" in value)) return undefined;
  switch (value.kind) {
    case "started":
      return { kind: "started" };
    case "failed":
      return "exitLine" in value && typeof value.exitLine === "string"
        ? { kind: "failed", exitLine: value.exitLine }
        : undefined;
    case "redis":
      return "pid" in value && typeof value.pid === "number"
        ? { kind: "redis", pid: value.pid }
        : undefined;
    case "handlers-renewed":
    case "process":
      // Of the same build: only its own nodes and gateway speak to `up` in this way.
      return value as ChildMessage;
    default:
      return undefined;
  }
}

// What the processes that `up` starts are told on their command line: the bounds of their heap, and what to run.

/** Half of V8's own choice: an idle process keeps all that it ever took of it, some 20 MB less so. */
const SEMI_SPACE_MB = 8;

/** @param heapMb bound of the JavaScript heap of a node or a gateway */
export function heapFlags(heapMb: number): readonly string[] {
  return [`--max-old-space-size=${heapMb}`, `--max-semi-space-size=${SEMI_SPACE_MB}`];
}

/**
 * @param command of the CLI, and its arguments
 * @param heapMb bound of the JavaScript heap
 * @param file of the config, where there is one
 */
export function childArguments(
  command: readonly string[],
  heapMb: number,
  file: string | undefined,
): string[] {
  const main = fileURLToPath(new URL("../child.js", import.meta.url));
  return [
    ...heapFlags(heapMb),
    main,
    ...command,
    ...(file === undefined ? [] : ["--config", file]),
  ];
}
