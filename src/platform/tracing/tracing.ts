// Tracing types and attribute names shared by the components of a process.
import type { Tracer } from "@opentelemetry/api";

/** Identifies the process that emits the spans. */
export interface TracingSubject {
  /** Name of the mesh. */
  readonly mesh: string;
  /** The node's name, or "gateway". */
  readonly instance: string;
}

export interface Tracing {
  readonly tracer: Tracer;
  /** Sets the ID of the next span to start. */
  readonly setNextSpanId: (spanId: string) => void;
  /** Exports pending spans, waiting up to a second. Spans that end later are lost. */
  readonly close: () => Promise<void>;
}

// The first two groups of attributes follow OpenTelemetry's semantic conventions for messaging and RPC. Custom
// attributes start with `taskmesh.`.

/** Span attribute names. */
export const spanAttribute = {
  /** The legacy name, which backends know, followed by the current one. */
  messagingSystem: "messaging.system",
  messagingSystemName: "messaging.system.name",
  operationName: "messaging.operation.name",
  operationType: "messaging.operation.type",
  destination: "messaging.destination.name",
  messageId: "messaging.message.id",
  rpcSystem: "rpc.system.name",
  rpcMethod: "rpc.method",
  rpcStatus: "rpc.status_code",
  errorType: "error.type",
  taskType: "taskmesh.task.type",
  /** False if the task already existed. */
  created: "taskmesh.task.created",
  attempt: "taskmesh.attempt",
  outcome: "taskmesh.attempt.outcome",
  fence: "taskmesh.fence",
  waitMs: "taskmesh.step.wait_ms",
  nodeId: "taskmesh.node.id",
  term: "taskmesh.raft.term",
  index: "taskmesh.raft.index",
  commands: "taskmesh.commands",
  link: "taskmesh.link",
} as const;

/**
 * Attributes of every span that sends or processes a task.
 *
 * @param queue empty if the submission named no queue and failed before the mesh chose one
 */
export function messagingAttributes(operation: "send" | "process", queue: string) {
  return {
    [spanAttribute.messagingSystem]: "taskmesh",
    [spanAttribute.messagingSystemName]: "taskmesh",
    [spanAttribute.operationName]: operation,
    [spanAttribute.operationType]: operation,
    [spanAttribute.destination]: queue === "" ? undefined : queue,
  };
}

/** Attributes of every span of a gRPC call; `method` is `package.Service/Method`. */
export function rpcAttributes(method: string) {
  return { [spanAttribute.rpcSystem]: "grpc", [spanAttribute.rpcMethod]: method };
}
