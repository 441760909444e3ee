// What an application says of its worker, with the defaults, and checked in one place.
import { isWorkerName, WORKER_NAME_RULE } from "../../contract/input/identifiers.js";
import type { MeshPlace } from "../client/mesh-place.js";
import type { Proofs } from "../client/secured.js";
import { parseHostPort } from "../../contract/input/host-port.js";
import { LEASE_LIMITS } from "../../contract/input/request-limits.js";
import type { TaskTypes } from "../../contract/task-types/index.js";
import type { HandlersOf } from "./handlers.js";
import type { Concurrency } from "./lanes.js";
import type { SaidLine } from "./messages.js";

const DEFAULT_STOP_GRACE_MS = 10_000;

/** Receives the worker's log lines, for example to forward them to Pino or `console`. */
export type WorkerLog = (line: SaidLine) => void;

/** Connection options, as for a client, plus the worker's settings. */
export type WorkerOptions<Types extends TaskTypes = TaskTypes> = MeshPlace &
  Proofs & {
    /** A handler for each task type that this process runs. */
    readonly handlers: HandlersOf<Types>;
    /** Task types from `defineTasks`, used to type the handlers and validate data and results. */
    readonly tasks?: Types | undefined;
    /** Maximum number of concurrent tasks: in total, by type or by queue. Default: 10. */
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

export interface ResolvedOptions {
  readonly place: MeshPlace;
  readonly proofs: Proofs;
  readonly name: string;
  readonly labels: readonly string[];
  readonly queues: readonly string[];
  readonly leaseMs: number | undefined;
  readonly fastTakeover: boolean;
  readonly stopGraceMs: number;
  readonly stopOnSignals: boolean;
  readonly log: WorkerLog;
}

/** @throws TypeError that names the option and what it must be */
export function resolveOptions(options: WorkerOptions): ResolvedOptions {
  const {
    name = "worker",
    labels = [],
    queues = [],
    leaseMs,
    fastTakeover = true,
    stopGraceMs = DEFAULT_STOP_GRACE_MS,
    stopOnSignals = true,
    log = writeWarning,
    tls,
    token,
    insecure,
  } = options;
  requireOption(isWorkerName(name), `name ${WORKER_NAME_RULE}`);
  requireOption(stopGraceMs >= 0, "stopGraceMs must be a number of milliseconds");
  const { minMs, maxMs } = LEASE_LIMITS;
  requireOption(
    leaseMs === undefined || (Number.isInteger(leaseMs) && leaseMs >= minMs && leaseMs <= maxMs),
    `leaseMs must be a whole number of milliseconds from ${minMs} to ${maxMs}`,
  );
  requireOption(typeof fastTakeover === "boolean", "fastTakeover must be true or false");
  const place = placeOf(options);
  const proofs = { tls, token, insecure };
  return {
    place,
    proofs,
    name,
    labels,
    queues,
    leaseMs,
    fastTakeover,
    stopGraceMs,
    stopOnSignals,
    log,
  };
}

/** What else can be wrong with it is found where the nodes are looked up, and `start` rejects with it. */
function placeOf({ nodes, gateway, registry }: MeshPlace): MeshPlace {
  const given = [nodes, gateway, registry].filter((way) => way !== undefined);
  requireOption(given.length === 1, "nodes, gateway or registry is required");
  if (gateway !== undefined) return { gateway };
  if (registry !== undefined) return { registry };
  const addresses: readonly unknown[] = Array.isArray(nodes) ? nodes : [nodes];
  const isAddress = (node: unknown): node is string =>
    typeof node === "string" && parseHostPort(node) !== undefined;
  const known = addresses.filter(isAddress);
  requireOption(
    known.length > 0 && known.length === addresses.length,
    'nodes must be addresses of nodes, such as ["localhost:50051"]',
  );
  return { nodes: known };
}

function requireOption(holds: boolean, rule: string): void {
  if (!holds) throw new TypeError(rule);
}

function writeWarning({ level, message, fields }: SaidLine): void {
  if (level !== "warn" && level !== "error") return;
  const { stack, ...rest } = fields;
  const more = Object.keys(rest).length === 0 ? "" : ` ${JSON.stringify(rest)}`;
  const trace = typeof stack === "string" && stack !== "" ? `\n${stack}` : "";
  process.stderr.write(`taskmesh worker: ${message}${more}${trace}\n`);
}
