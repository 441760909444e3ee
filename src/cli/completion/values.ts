// Completion values, either fixed or fetched from the gateway.
import { setTimeout as sleep } from "node:timers/promises";
import type { WorkerJson, WorkersJson } from "../../contract/resources/cluster.js";
import type {
  LimitList,
  QueuePage,
  SchedulePage,
  TaskPage,
} from "../../contract/resources/responses.js";
import { type TaskJson, WAIT_REASONS } from "../../contract/resources/task.js";
import { gatewayOf } from "../context.js";
import { connectionStringFor } from "../connect/named-mesh.js";
import { exitLineOf } from "../../tooling/exit.js";
import { type GatewayClient, objectsOf, textOf } from "../../tooling/gateway-client.js";
import { truncate } from "../terminal/output.js";

export interface Candidate {
  readonly value: string;
  readonly description?: string;
}

/** The options typed so far, which may select another gateway. */
export type TypedOptions = Readonly<Record<string, string>>;

/** Resolved lazily, so that fixed values still complete when the config is invalid. */
type Gateway = () => GatewayClient;
type Source = (gateway: Gateway) => Promise<readonly Candidate[]>;

/** Completion is interactive, so slower results are dropped. */
const TIMEOUT_MS = 700;
const MAX_TASKS = 20;
const MAX_DESCRIPTION_LENGTH = 80;
/** Names that are safe to pass to the shell: one line, and neither an option nor a ":" directive. */
const SAFE_NAME = /^(?![:-])\P{Cc}{1,256}$/u;

const fixedSource =
  (...values: readonly string[]): Source =>
  () =>
    Promise.resolve(values.map((value) => ({ value })));

const fetchWorkers = async (gateway: Gateway): Promise<readonly WorkerJson[]> =>
  objectsOf((await gateway().call<WorkersJson>("/workers")).workers);

/** Returns a candidate for a name from the gateway, or none if the name is unsafe. */
function safeCandidate(value: unknown, ...details: readonly unknown[]): readonly Candidate[] {
  if (typeof value !== "string" || !SAFE_NAME.test(value)) return [];
  const description = truncate(details.map(textOf).join(", "), MAX_DESCRIPTION_LENGTH);
  return [{ value, description }];
}

const nodeSource: Source = async (gateway) =>
  (await fetchWorkers(gateway)).flatMap(({ id, role, state }) => safeCandidate(id, role, state));

const peerSource: Source = async (gateway) => [
  ...(await fixedSource("gateway", "redis")(gateway)),
  ...(await nodeSource(gateway).catch(ignoreExpectedError)),
];

/** The distinct types or labels across all nodes. */
const nodeFieldSource =
  (field: "types" | "labels"): Source =>
  async (gateway) => {
    const lists = (await fetchWorkers(gateway)).map((worker) => worker[field]);
    const items = lists.flatMap((list): readonly unknown[] => (Array.isArray(list) ? list : []));
    // "*" stands for a fallback handler and is not a type.
    const texts = items.filter((item): item is string => typeof item === "string" && item !== "*");
    return [...new Set(texts)].sort().flatMap((text) => safeCandidate(text));
  };

const nameSource =
  (resource: "queues" | "schedules" | "limits"): Source =>
  async (gateway) =>
    objectsOf<{ readonly name: string }>(
      (await gateway().call<Partial<QueuePage & SchedulePage & LimitList>>(`/${resource}`))[
        resource
      ],
    ).flatMap(({ name }) => safeCandidate(name));

const fetchRecentTasks = async (gateway: Gateway): Promise<readonly TaskJson[]> =>
  objectsOf((await gateway().call<TaskPage>(`/tasks?limit=${MAX_TASKS}`)).tasks);

const taskSource: Source = async (gateway) =>
  (await fetchRecentTasks(gateway)).flatMap(({ id, type, status }) =>
    safeCandidate(id, type, status),
  );

/** The keys of recent tasks. */
const keySource =
  (keyOf: (task: TaskJson) => unknown): Source =>
  async (gateway) =>
    [...new Set((await fetchRecentTasks(gateway)).map(keyOf))].flatMap((key) => safeCandidate(key));

/**
 * Keyed by the placeholder name in the command definition. The shell expands values that start with a colon.
 */
const SOURCES: Readonly<Record<string, Source>> = {
  file: fixedSource(":files"),
  config: fixedSource(":files"),
  folder: fixedSource(":folders"),
  status: fixedSource("scheduled", "pending", "running", "completed", "dead", "cancelled"),
  "waiting-for": fixedSource(...WAIT_REASONS),
  priority: fixedSource("high", "normal", "low"),
  node: nodeSource,
  worker: nodeSource,
  a: peerSource,
  b: peerSource,
  address: async (gateway) =>
    (await fetchWorkers(gateway)).flatMap(({ id, address }) => safeCandidate(address, id)),
  type: nodeFieldSource("types"),
  labels: nodeFieldSource("labels"),
  queue: nameSource("queues"),
  schedule: nameSource("schedules"),
  "limit-name": nameSource("limits"),
  id: taskSource,
  ids: taskSource,
  "concurrency-key": keySource((task) => task.concurrencyKey),
  "unique-key": keySource((task) => task.uniqueKey),
  "debounce-key": keySource((task) => task.debounce?.key),
};

/**
 * Returns the candidates for a kind of value, or none if the kind is unknown or the lookup times out.
 * @param kinds names of the value, most specific first
 */
export async function valuesOf(
  kinds: readonly string[],
  typedOptions: TypedOptions,
): Promise<readonly Candidate[]> {
  const kind = kinds.find((name) => Object.hasOwn(SOURCES, name));
  const source = kind === undefined ? undefined : SOURCES[kind];
  if (source === undefined) return [];
  const timeout = waitWhileIdle(TIMEOUT_MS).then(() => []);
  const options = { ...typedOptions, connectionString: connectionStringFor(typedOptions) };
  return Promise.race([source(() => gatewayOf(options)).catch(ignoreExpectedError), timeout]);
}

/**
 * Counts only the time in which this process waits. On a busy machine, loading the HTTP client would otherwise use up
 * the timeout before the request is sent.
 */
async function waitWhileIdle(durationMs: number): Promise<void> {
  const idleMs = (): number => performance.eventLoopUtilization().idle;
  const endMs = idleMs() + durationMs;
  while (idleMs() < endMs) await sleep(Math.max(1, endMs - idleMs()), undefined, { ref: false });
}

/** Completion stays silent about an unavailable gateway or an unreadable config. */
function ignoreExpectedError(error: unknown): readonly Candidate[] {
  if (exitLineOf(error) === undefined) throw error;
  return [];
}
