// Builds the public gRPC services from the operation table. After the server's access check, a call
// passes through queue scoping, the id check and forwarding, and then reaches its handler.
import { randomUUID } from "node:crypto";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { MethodDefinition, ServiceDefinition, UntypedHandleCall } from "@grpc/grpc-js";
import { QueueError, requireThat } from "../../contract/errors.js";
import {
  type RpcName,
  type RpcRow,
  RPCS,
  type ServiceName,
  SERVICES,
  type UnaryName,
} from "../../contract/operations.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { DEFAULT_CALL_TIMEOUT_MS, MAX_WAITERS } from "../../rpc/transport/fixed-limits.js";
import type { ServiceBinding } from "../../rpc/transport/caller-identity.js";
import type { TransportLogger } from "../../rpc/transport/status.js";
import { withOperation, newOperation } from "../../rpc/transport/operation-id.js";
import { type PeerStub, stubOf } from "../../rpc/transport/unary-client.js";
import type { FailoverWait } from "./failover-wait.js";
import { whileRedisIsReachable, withDetour } from "./forwarding/detour.js";
import { detachedContext, type Forwarder } from "./forwarding/forwarding.js";
import { MESH_RULES } from "./scoping/mesh-rules.js";
import { type FindTask, ScopedCaller, type ScopeRules } from "./scoping/caller.js";
import { TASK_RULES } from "./scoping/task-rules.js";
import { serializedOnce, streamHandler } from "./server/stream-call.js";
import { callerScopeOf } from "./server/caller-scope.js";
import { carrierHandler } from "./server/carried-calls.js";
import {
  type CallContext,
  timeLeftMs,
  unaryHandler,
  type UnaryMethod,
} from "./server/unary-call.js";
import { ClientQuota } from "../../rpc/transport/client-quota.js";
import type { Handlers, NodeFitness, TaskReads } from "./handlers.js";
import { type ReadRetained, withRetainedNotes } from "./retained-notes.js";

/**
 * The request fields that a row of the operation table can refer to. The table's type checks that the request
 * has them.
 */
interface Request {
  readonly id: string;
  readonly name: string;
  readonly filter: TaskFilter | undefined;
  readonly operation?: Operation | undefined;
  readonly writer?: Writer | undefined;
  readonly sender?: string | undefined;
  readonly waitMs?: number;
}

// Handlers and rules are checked against their messages where they are defined.
type Method = MethodDefinition<Request, unknown>;
type Unary = (request: Request, context: CallContext) => unknown;
type Stream = (request: Request, signal: AbortSignal) => AsyncIterable<unknown>;
type CallOperation = (name: UnaryName, request: Request) => Promise<unknown>;
type UnaryRule = (
  request: Request,
  caller: ScopedCaller,
  callOperation: CallOperation,
) => Promise<unknown>;
type StreamRule = (message: unknown, caller: ScopedCaller) => unknown;

const CUSTOM_RULES: Partial<Record<RpcName, unknown>> = {
  ...TASK_RULES,
  ...MESH_RULES,
} satisfies ScopeRules;

const DEFINITIONS: Readonly<Record<ServiceName, ServiceDefinition>> = {
  ...SERVICES,
  // Watchers share their messages, so each message is serialized once.
  tasks: { ...SERVICES.tasks, watchTasks: serializedOnce(SERVICES.tasks.watchTasks) },
};

/** The operations under flow control. */
const FLOW_CONTROLLED = new Set<UnaryName>(["submitTasks", "recordSteps"]);
const MAX_SENDER_LENGTH = 64;
/**
 * The limit on concurrent scans. More would only interleave, and delay everything else on the node and in
 * Redis.
 */
const MAX_SCANS = 8;
/**
 * The fraction of its timeout that a call may wait for a scan slot. The rest is for the work, or for the
 * rejection to arrive.
 */
const SCAN_WAIT_FRACTION = 0.75;

const WATCH_LIMITS = { name: "watches", perServer: 10_000, perClient: 1_000 };
const WAIT_LIMITS = { name: "waits for a result", perServer: MAX_WAITERS };

const NEVER_ABORTED = new AbortController().signal;

export interface OperationParts {
  readonly forwarder: Forwarder;
  /** Finds the queue of a task, for scoping. */
  readonly reads: Pick<TaskReads, "get">;
  readonly log: TransportLogger;
  /** Default: calls fail as soon as Redis is unavailable. */
  readonly failover?: FailoverWait | undefined;
  /** Default: this node serves reads even if it is unfit. */
  readonly fitness?: NodeFitness;
  /** Default: responses do not report how far back the records reach. */
  readonly readRetained?: ReadRetained;
}

export function serveOperations<Service extends ServiceName>(
  service: Service,
  handlers: Handlers<Service>,
  { forwarder, reads, log, failover, fitness, readRetained }: OperationParts,
): ServiceBinding {
  const definition: ServiceDefinition = DEFINITIONS[service];
  const findTask: FindTask = (id) => {
    const request = { id, waitMs: 0, linearizable: false, minIndex: 0 };
    const find = () => reads.get(request, NEVER_ABORTED);
    const local = () => failover?.run(find) ?? find();
    if (fitness === undefined) return local();
    const operation = {
      ...{ request, repeat: "none" as const, stub: stubOf("getTask") },
      local: async () => ({ task: await local() }),
    };
    return withDetour(fitness, local, async () =>
      requirePresent((await forwarder.run(operation, detachedContext(Infinity))).task),
    );
  };
  const scanSlots = new WeightedSemaphore(MAX_SCANS);
  const unscoped = {} as Record<UnaryName, Unary>;

  function unaryMethod(name: UnaryName): UnaryMethod<Request, unknown> {
    const method = definition[name] as Method;
    const handler = Reflect.get(handlers, name) as Unary;
    const { runsOn, requiresId, scans }: RpcRow = RPCS[name];
    const shared = name === "getTask" || name === "readStreams" ? withWaitQuota(handler) : handler;
    const limited = scans === true ? withScanLimit(shared, scanSlots) : shared;
    const local = failover === undefined ? limited : withFailoverWait(limited, method, failover);
    const onLeader = routeToLeader(name, method, local, forwarder);
    const routed = routeOf(runsOn, local, onLeader, fitness);
    unscoped[name] = requiresId === true ? withRequiredId(routed) : routed;
    const rule = scopeRule(name, method);
    const hasSender = FLOW_CONTROLLED.has(name);
    const scoped: UnaryMethod<Request, unknown> = (received, callContext) => {
      const context = withDefaultDeadline(callContext, failover);
      const request = hasSender ? withSender(received, context) : received;
      const scope = callerScopeOf(context.metadata);
      if (rule === undefined || scope === undefined)
        return Promise.resolve(unscoped[name](request, context));
      const caller = new ScopedCaller(scope, findTask);
      const callOperation: CallOperation = async (operationName, allowed) =>
        await unscoped[operationName](caller.scopeOperationId(allowed), context);
      return rule(request, caller, callOperation).then(
        (response) => caller.redact(response),
        (error: unknown) => {
          throw caller.visibleError(error);
        },
      );
    };
    return readRetained === undefined ? scoped : withRetainedNotes(name, scoped, readRetained);
  }

  function serveStream(name: RpcName, handler: Stream): UntypedHandleCall {
    const rule = CUSTOM_RULES[name] as StreamRule | undefined;
    return streamHandler(
      (request: Request, signal, metadata) => {
        const messages =
          fitness === undefined
            ? handler(request, signal)
            : whileRedisIsReachable(fitness, (either) => handler(request, either), signal);
        if (rule === undefined) return messages;
        return scopedStream(messages, (message) => {
          const scope = callerScopeOf(metadata);
          return scope === undefined ? message : rule(message, new ScopedCaller(scope, findTask));
        });
      },
      log,
      name === "watchTasks" ? new ClientQuota(WATCH_LIMITS) : undefined,
    );
  }

  const implementation: Record<string, UntypedHandleCall> = {};
  for (const [name, method] of Object.entries<Method>(definition)) {
    const { carries }: RpcRow = RPCS[name as RpcName];
    if (carries !== undefined) {
      implementation[name] = carrierHandler(unaryMethod(carries), log);
    } else if (method.responseStream) {
      implementation[name] = serveStream(name as RpcName, Reflect.get(handlers, name) as Stream);
    } else {
      implementation[name] = unaryHandler(unaryMethod(name as UnaryName), log);
    }
  }
  return { definition, implementation };
}

/** Sets the sender before the call is forwarded, so that the leader can distinguish senders. */
function withSender(request: Request, { peer }: CallContext): Request {
  const { sender = peer?.() } = request;
  const rule = `must have at most ${MAX_SENDER_LENGTH} characters`;
  requireThat((sender?.length ?? 0) <= MAX_SENDER_LENGTH, "sender", rule);
  return { ...request, sender };
}

/** A repeated call gets its whole timeout again. The signal still ends it at a gRPC deadline. */
function withFailoverWait(handler: Unary, method: Method, failover: FailoverWait): Unary {
  return (request, context) =>
    failover.run(
      (waitedMs) => handler(request, { ...context, deadlineMs: context.deadlineMs + waitedMs }),
      context.signal,
      () => method.requestSerialize(request).length,
    );
}

/** A call without a deadline must outlast the leader's wait for Redis, also if it is forwarded. */
function withDefaultDeadline(
  context: CallContext,
  failover: FailoverWait | undefined,
): CallContext {
  if (failover === undefined || Number.isFinite(context.deadlineMs)) return context;
  return { ...context, deadlineMs: Date.now() + DEFAULT_CALL_TIMEOUT_MS + failover.budgetMs };
}

function withScanLimit(handler: Unary, slots: WeightedSemaphore): Unary {
  return async (request, context) => {
    const waitMs = Math.min(timeLeftMs(context), DEFAULT_CALL_TIMEOUT_MS) * SCAN_WAIT_FRACTION;
    if (!(await slots.acquire(1, waitMs))) {
      throw new QueueError("overloaded", "too many searches are waiting", { retryAfterMs: 1_000 });
    }
    try {
      context.signal.throwIfAborted();
      return await handler(request, context);
    } finally {
      slots.release(1);
    }
  };
}

function withWaitQuota(handler: Unary): Unary {
  const quota = new ClientQuota(WAIT_LIMITS);
  return async (request, context) => {
    const release = request.waitMs ? quota.take(context.peer?.() ?? "") : undefined;
    try {
      return await handler(request, context);
    } finally {
      release?.();
    }
  };
}

function withRequiredId(handler: Unary): Unary {
  return (request, context) => {
    if (request.id === "") throw new QueueError("invalid_field", "id is required", { field: "id" });
    return handler(request, context);
  };
}

function routeOf(
  runsOn: RpcRow["runsOn"],
  local: Unary,
  onLeader: Unary,
  fitness: NodeFitness | undefined,
): Unary {
  if (runsOn === "leader") return onLeader;
  // A submission's handler forwards it in a batch.
  if (runsOn === "leader-batched" || fitness === undefined) return local;
  return (request, context) =>
    withDetour(
      fitness,
      async () => await local(request, context),
      async (elapsedMs) => await onLeader(withShorterWait(request, elapsedMs), context),
    );
}

function withShorterWait(request: Request, elapsedMs: number): Request {
  const { waitMs } = request;
  return waitMs ? { ...request, waitMs: Math.max(0, Math.round(waitMs - elapsedMs)) } : request;
}

/** Runs the handler if this node leads, and forwards the call otherwise. */
function routeToLeader(
  name: UnaryName,
  method: Method,
  handler: Unary,
  forwarder: Forwarder,
): Unary {
  const { changes, idempotentWrite }: RpcRow = RPCS[name];
  const repeat = idempotentWrite === true ? "same" : "none";
  const stub: PeerStub<Request, unknown> = stubOf(name);
  return (request, context) => {
    const local = async (localRequest: Request): Promise<unknown> =>
      await handler(localRequest, context);
    if (changes !== true) return forwarder.run({ request, repeat, local, stub }, context);
    // A change needs an operation ID before it is forwarded, so that resending it is safe.
    const run = (operation: Operation): Promise<unknown> =>
      forwarder.run(
        { request: withOperation(request, operation, method), repeat: "same", local, stub },
        context,
      );
    if (request.operation !== undefined) return run(request.operation);
    const id = randomUUID();
    return forwarder.withLogTime((nowMs) => run(newOperation(nowMs, id)));
  };
}

function scopeRule(name: UnaryName, method: Method): UnaryRule | undefined {
  switch (RPCS[name].scope) {
    case "none":
      return undefined;
    case "custom":
      return CUSTOM_RULES[name] as UnaryRule;
    case "queue":
      return async (request, caller, callOperation) => {
        caller.requireQueue(request.name, "name");
        return callOperation(name, request);
      };
    case "limit":
      return async (request, caller, callOperation) => {
        caller.requireLimit(request.name, "name");
        return callOperation(name, request);
      };
    case "task":
      return async (request, caller, callOperation) => {
        if (request.id !== "") await caller.requireTask(request.id);
        return callOperation(name, caller.restrictWriter(request));
      };
    case "filter":
      return async (request, caller, callOperation) => {
        const filter = caller.filter(request.filter);
        // None of the caller's queues match, so the response is the empty message.
        if (filter === undefined) return method.responseDeserialize(Buffer.alloc(0));
        return callOperation(name, { ...request, filter });
      };
  }
}

async function* scopedStream(
  messages: AsyncIterable<unknown>,
  visiblePart: (message: unknown) => unknown,
): AsyncIterable<unknown> {
  for await (const message of messages) {
    const visible = visiblePart(message);
    // A long run of hidden messages must not block the event loop.
    if (visible === undefined) await nextTurn();
    else yield visible;
  }
}
