// Sets up where a node's handlers run: built-in types, the thread pool and the host of the user's module.
import { shortLeaseMs } from "../../platform/config/worker-schema.js";
import { availableParallelism } from "node:os";
import type { Config } from "../../platform/config/schema.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import {
  createHandlerRegistry,
  type HandlerRegistry,
  type RegisteredType,
} from "../../worker/attempts/executor/handler-registry.js";
import { keepaliveIntervalMs } from "../../worker/agent/lease.js";
import { HostSupervisor } from "../../worker/supervision/host-supervisor.js";
import { ThreadPool } from "../../worker/threads/thread-pool.js";

const MIN_HEARTBEAT_MS = 50;

/**
 * Starts the handler host if the config names a module. Its types are known when this resolves.
 *
 * @param tracing the owner of the handlers' spans, if tracing is on
 * @throws UserModuleError
 */
export async function startHost(
  { worker, nodes }: Config,
  tracing: TracingSubject | undefined,
  logger: Logger,
): Promise<HostSupervisor | undefined> {
  if (worker.handlers === undefined) return undefined;
  return HostSupervisor.start({
    isolation: worker.isolation,
    userModule: worker.handlers,
    heapMb: nodes.heapMb,
    heartbeatMs: Math.max(MIN_HEARTBEAT_MS, Math.floor(keepaliveIntervalMs(shortLeaseMs(worker)))),
    maxBlockMs: worker.maxBlockMs,
    abortGraceMs: worker.threads.abortGraceMs,
    tracing,
    logger,
  });
}

/** The built-in types and the user's types, which change when the host reloads its module. */
export function createRegistry(
  { worker }: Config,
  host: HostSupervisor | undefined,
): HandlerRegistry {
  const userTypes = (): ReadonlyMap<string, RegisteredType> =>
    new Map(
      host?.types.map(({ name, thread }) => [name, { place: thread ? "thread" : "host" }] as const),
    );
  const registry = createHandlerRegistry(userTypes(), worker);
  host?.onReloaded(() => Object.assign(registry, createHandlerRegistry(userTypes(), worker)));
  return registry;
}

/** Creates the thread pool. Threads start on demand. */
export function createThreads(
  { worker, nodes }: Config,
  tracing: TracingSubject | undefined,
): ThreadPool {
  const { max = Math.min(worker.concurrency, availableParallelism()), abortGraceMs } =
    worker.threads;
  return new ThreadPool({
    maxThreads: max,
    abortGraceMs,
    heapMb: nodes.heapMb,
    userModule: worker.handlers,
    tracing,
  });
}

/** The handler host's status, as reported to the leader. */
export function hostHello(
  host: HostSupervisor | undefined,
): Pick<WorkerHello, "heldTypes" | "handlerTrouble" | "blockingTypes"> {
  const { isUnavailable = false, problem = "", blockingTypes = [] } = host?.status() ?? {};
  const hostedTypes = (host?.types ?? []).filter(({ thread }) => !thread).map(({ name }) => name);
  return {
    heldTypes: isUnavailable ? hostedTypes : [],
    handlerTrouble: problem,
    blockingTypes: [...blockingTypes],
  };
}
