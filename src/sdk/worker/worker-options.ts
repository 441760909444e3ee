// The options of a worker: validation, defaults and concurrency limits.
import { isWorkerName, WORKER_NAME_RULE } from "../../contract/input/identifiers.js";
import { LEASE_LIMITS } from "../../contract/input/request-limits.js";
import type { TaskTypes } from "../../contract/task-types/index.js";
import { rejectUnknownOptions } from "../../contract/input/nearest.js";
import { BATCH_LIMITS, FALLBACK_TYPE, MAX_WORKER_SLOTS } from "../../contract/worker-protocol.js";
import { defaultsOf } from "../../contract/input/type-defaults.js";
import type { BatchType } from "../../gen/mesh/v1/batch.js";
import type { TypeDefaults } from "../../gen/mesh/v1/task.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import { RefusedError } from "../../rpc/calls/client-errors.js";
import { FUNCTIONS } from "../../rpc/calls/option-rules.js";
import type { WorkerMiddleware } from "../../worker/attempts/handler.js";
import { type ConnectionOptions, resolveConnection } from "../client/connection-options.js";
import type { FallbackHandler, HandlersOf } from "./handlers.js";
import type { Lane, LogLine, WorkerSettings } from "./messages.js";

const DEFAULT_STOP_GRACE_MS = 10_000;

/** Receives the worker's log lines, for example to forward them to Pino or `console`. */
export type WorkerLog = (line: LogLine) => void;

/** The worker's settings, and the same {@link ConnectionOptions} as a client. */
export type WorkerOptions<Types extends TaskTypes = TaskTypes> = ConnectionOptions & {
  /** A handler for each task type that this process runs. The one named "*" handles all other types. */
  readonly handlers: HandlersOf<Types> & FallbackHandler<NoInfer<Types>>;
  /** Task types from `defineTasks`, which type the handlers, validate data and results, and give the mesh their defaults. */
  readonly tasks?: Types | undefined;
  /** Functions that wrap each run of a handler, outermost first. */
  readonly middleware?: readonly WorkerMiddleware[] | undefined;
  /** Maximum number of concurrent tasks or batches: in total, by type or by queue. Default: 10. */
  readonly concurrency?: Concurrency | undefined;
  /** Display name in `GET /workers` and task history. Default: "worker". */
  readonly name?: string | undefined;
  /** Queues to serve. Default: all. */
  readonly queues?: readonly string[] | undefined;
  /** Labels that tasks may require. Default: none. */
  readonly labels?: readonly string[] | undefined;
  /**
   * How long the worker keeps its tasks while it is frozen or cannot reach the leader, 100 to 3,600,000
   * milliseconds. Default: `worker.leaseMs` of the mesh, 30,000 unless set.
   */
  readonly leaseMs?: number | undefined;
  /**
   * Whether the mesh releases the worker's tasks about a second after all its connections close. If
   * false, they wait until its lease expires. Default: true.
   */
  readonly fastTakeover?: boolean | undefined;
  /**
   * Whether the worker receives short tasks just before a slot is free, which multiplies throughput. A task
   * that has not started within 100 ms returns to its queue. Default: true.
   */
  readonly prefetch?: boolean | undefined;
  /** Grace period for running handlers at shutdown, in milliseconds. Default: 10,000. */
  readonly stopGraceMs?: number | undefined;
  /**
   * Whether SIGTERM and SIGINT stop the worker. The process then exits unless the signal has
   * another listener. Default: true.
   */
  readonly stopOnSignals?: boolean | undefined;
  /** Receives log lines. Default: warnings and errors are written to stderr. */
  readonly log?: WorkerLog | undefined;
};

export interface ResolvedOptions extends WorkerSettings {
  readonly middleware: readonly WorkerMiddleware[];
  readonly queues: readonly string[];
  readonly stopGraceMs: number;
  readonly stopOnSignals: boolean;
  readonly log: WorkerLog;
}

const OPTION_NAMES = Object.keys({
  connectionString: true,
  nodes: true,
  gateway: true,
  registry: true,
  tls: true,
  token: true,
  insecure: true,
  handlers: true,
  tasks: true,
  middleware: true,
  concurrency: true,
  name: true,
  queues: true,
  labels: true,
  leaseMs: true,
  fastTakeover: true,
  prefetch: true,
  stopGraceMs: true,
  stopOnSignals: true,
  log: true,
} satisfies Record<keyof WorkerOptions, true>);

/** @throws TypeError naming the invalid option and its rule */
export function resolveOptions<Types extends TaskTypes>(
  options: WorkerOptions<Types>,
): ResolvedOptions {
  rejectUnknownOptions("createWorker()", options, OPTION_NAMES);
  const {
    name = "worker",
    middleware = [],
    labels = [],
    queues = [],
    leaseMs,
    fastTakeover = true,
    prefetch = true,
    stopGraceMs = DEFAULT_STOP_GRACE_MS,
    stopOnSignals = true,
    log = writeWarning,
  } = options;
  requireOption(isWorkerName(name), `name ${WORKER_NAME_RULE}`);
  const hasQueues = options.queues === undefined || listOf(queues).length > 0;
  requireOption(hasQueues, "queues is empty: name a queue, or omit it to serve all");
  requireOption(stopGraceMs >= 0, "stopGraceMs must be a number of milliseconds");
  const { minMs, maxMs } = LEASE_LIMITS;
  requireOption(
    leaseMs === undefined || (Number.isInteger(leaseMs) && leaseMs >= minMs && leaseMs <= maxMs),
    `leaseMs must be a whole number of milliseconds from ${minMs} to ${maxMs}`,
  );
  requireOption(typeof fastTakeover === "boolean", "fastTakeover must be true or false");
  requireOption(typeof prefetch === "boolean", "prefetch must be true or false");
  const [areFunctions, rule] = FUNCTIONS;
  requireOption(areFunctions(middleware), `middleware ${rule}`);
  return {
    ...connectionOf(options),
    defaults: options.tasks && declaredDefaults(options.tasks, options.handlers),
    middleware,
    name,
    labels: listOf(labels),
    queues: listOf(queues),
    leaseMs,
    fastTakeover,
    prefetch,
    stopGraceMs,
    stopOnSignals,
    log,
  };
}

function declaredDefaults(tasks: TaskTypes, handlers: object): TypeDefaults[] {
  return Object.entries(tasks).flatMap(([type, { defaults }]) => {
    if (!Object.hasOwn(handlers, type)) return [];
    try {
      return defaultsOf(submissionOf(type, "", { ...defaults }, tasks));
    } catch (error) {
      throw error instanceof RefusedError
        ? new TypeError(`tasks.${type}: ${error.message}`)
        : error;
    }
  });
}

/** Other errors are found while the worker connects, and `start` rejects with them. */
function connectionOf(options: ConnectionOptions): Pick<WorkerSettings, "place" | "proofs"> {
  try {
    const { tls, token, insecure, ...place } = resolveConnection(options);
    return { place, proofs: { tls, token, insecure } };
  } catch (error) {
    throw error instanceof RefusedError ? new TypeError(error.message) : error;
  }
}

/** A string from an environment variable must not be split into its characters. */
function listOf(names: string | readonly string[]): readonly string[] {
  return typeof names === "string" ? names.split(",").filter(Boolean) : names;
}

function requireOption(condition: boolean, rule: string): void {
  if (!condition) throw new TypeError(rule);
}

function writeWarning({ level, message, fields }: LogLine): void {
  if (level !== "warn" && level !== "error") return;
  const { stack, ...rest } = fields;
  const extra = Object.keys(rest).length === 0 ? "" : ` ${JSON.stringify(rest)}`;
  const trace = typeof stack === "string" && stack !== "" ? `\n${stack}` : "";
  process.stderr.write(`taskmesh worker: ${message}${extra}${trace}\n`);
}

// Each limit by type or by queue is a lane, which the leader sees as a separate worker with its own slots. The
// leader therefore assigns no task that would wait in this process while others could run it.

/** Each lane is a worker of the mesh, with its own lease. */
const MAX_LANES = 16;
const DEFAULT_CONCURRENCY = 10;

/** Maximum number of concurrent tasks. */
export type Concurrency =
  | number
  | {
      /** Limits by type. Unlisted types share the `others` limit, which defaults to 10. */
      readonly types?: Readonly<Record<string, number>> | undefined;
      readonly others?: number | undefined;
      readonly queues?: undefined;
    }
  | {
      /** Limits by queue. The worker serves only these queues. */
      readonly queues: Readonly<Record<string, number>>;
      readonly types?: undefined;
      readonly others?: undefined;
    };

/**
 * @param types the types that have a handler
 * @throws TypeError naming the invalid option
 */
export function lanesOf(
  concurrency: Concurrency = DEFAULT_CONCURRENCY,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  return baseLanesOf(concurrency, types, queues).map((lane) =>
    lane.types.includes(FALLBACK_TYPE)
      ? { ...lane, fallbackExcept: types.filter((type) => !lane.types.includes(type)) }
      : lane,
  );
}

/** @throws TypeError if the lane could hold too many tasks */
export function withBatchTypes(lane: Lane, declared: readonly BatchType[]): Lane {
  const batchTypes = declared.filter(({ type }) => lane.types.includes(type));
  for (const { type, size } of batchTypes) {
    requireOption(
      size * lane.slots <= BATCH_LIMITS.tasks,
      `handlers.${type}.batch.size times its concurrency must be at most ${BATCH_LIMITS.tasks}: lower one, or set concurrency.types.${type}`,
    );
  }
  return batchTypes.length === 0 ? lane : { ...lane, batchTypes };
}

/** Identifies a lane, whatever its number of slots. */
export function laneKey({ types, queues }: Lane): string {
  return JSON.stringify([types, queues]);
}

function baseLanesOf(
  concurrency: Concurrency,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  if (typeof concurrency !== "object") {
    // JavaScript callers pass environment variables, which are strings and may be empty.
    const slots = Number(String(concurrency) || DEFAULT_CONCURRENCY);
    return [{ types, queues, slots: checkSlots("concurrency", slots) }];
  }
  rejectUnknownOptions("concurrency", concurrency, ["types", "others", "queues"]);
  const lanes =
    concurrency.queues === undefined
      ? lanesByType(concurrency, types, queues)
      : lanesByQueue(concurrency, types, queues);
  if (lanes.length > 0 && lanes.length <= MAX_LANES) return lanes;
  throw new TypeError(`concurrency must name 1 to ${MAX_LANES} types or queues`);
}

function lanesByType(
  { types: limits = {}, others }: Extract<Concurrency, { readonly queues?: undefined }>,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  const lanes = Object.entries(limits).map(([type, slots]) => {
    const field = `concurrency.types.${type}`;
    if (!types.includes(type)) throw new TypeError(`${field} has no handler`);
    return { types: [type], queues, slots: checkSlots(field, slots) };
  });
  const rest = types.filter((type) => !Object.hasOwn(limits, type));
  if (rest.length === 0) return lanes;
  const slots = checkSlots("concurrency.others", others ?? DEFAULT_CONCURRENCY);
  return [...lanes, { types: rest, queues, slots }];
}

function lanesByQueue(
  { queues: limits, ...extra }: Extract<Concurrency, { readonly queues: object }>,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  if (queues.length > 0) throw new TypeError("queues cannot be combined with concurrency.queues");
  if (Object.keys(extra).length > 0) {
    throw new TypeError(
      "concurrency can be set by type or by queue; use separate workers for both",
    );
  }
  return Object.entries(limits).map(([queue, slots]) => {
    return { types, queues: [queue], slots: checkSlots(`concurrency.queues.${queue}`, slots) };
  });
}

function checkSlots(field: string, slots: number): number {
  if (Number.isInteger(slots) && slots >= 1 && slots <= MAX_WORKER_SLOTS) return slots;
  throw new TypeError(`${field} must be a whole number from 1 to ${MAX_WORKER_SLOTS}`);
}
