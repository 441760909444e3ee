// What the parts of a process trace with.
import type { Tracer } from "@opentelemetry/api";

/** Who speaks in the spans of a process. */
export interface TracingSubject {
  /** Name of the mesh. */
  readonly mesh: string;
  /** The node's name, or "gateway". */
  readonly instance: string;
}

export interface Tracing {
  readonly tracer: Tracer;
  /** The next span that is started gets this id. */
  readonly chooseId: (spanId: string) => void;
  /** Sends what has not been sent, for up to a second. Spans that end later are lost. */
  readonly close: () => Promise<void>;
}

// What spans and their attributes are called: the one place for it. The first two groups are OpenTelemetry's
// semantic conventions for messaging and for RPC; what is of this mesh alone begins with `taskmesh.`.

/** Names of attributes. */
export const spanAttribute = {
  /** As backends have long known it, and as the conventions call it now. */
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
  /** False where the submission found its task there already. */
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
 * Attributes of every span that sends a task, or processes one.
 *
 * @param queue empty where the mesh was to choose it, and did not come to that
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
