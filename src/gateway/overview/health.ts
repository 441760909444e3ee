// Computes the mesh's health as a pure function of the nodes' responses.
import {
  type GetClusterResponse,
  type ListWorkersResponse,
  NodeRole,
  type Worker,
  WorkerState,
} from "../../gen/mesh/v1/cluster_service.js";
import type { FitnessFinding } from "../../gen/mesh/v1/fitness.js";
import { type MachinePart, unreachableText } from "../../contract/fitness.js";
import { COUNTS, LEADER, REDIS } from "../../contract/resources/cluster.js";
import type {
  HealthReport,
  HealthStatus,
  MachineFinding,
} from "../../contract/resources/overview.js";

const MAX_NAMED_QUEUES = 10;

export interface HealthInput {
  /** Undefined if no node responded. */
  readonly cluster: GetClusterResponse | undefined;
  /** Undefined if no leader responded. */
  readonly leader: ListWorkersResponse | undefined;
  /** Why the gateway cannot reach Redis for discovery. Undefined if it can. */
  readonly registryError: string | undefined;
  /** A current or upcoming problem with the gateway's certificate. */
  readonly certificateProblem?: string | undefined;
}

/** A problem, with a stable code and a message. */
export interface HealthFinding {
  readonly code:
    | "no-node"
    | "no-leader"
    | "redis-unreachable"
    | "redis-behind"
    | "contradiction"
    | "node-unreachable"
    | `unfit-${Exclude<MachinePart, "node">}`
    | "gateway-redis-unreachable"
    | "clock"
    | "handlers"
    | "certificate"
    | "no-worker"
    | "tasks-unserved"
    | "workers-unknown";
  readonly message: string;
}

export interface HealthAssessment {
  readonly status: HealthStatus;
  /** Most severe first. */
  readonly findings: readonly HealthFinding[];
}

/**
 * Unhealthy means that tasks cannot be submitted. Degraded means that something is wrong but tasks are accepted.
 */
export function assessHealth(input: HealthInput): HealthAssessment {
  const { cluster, leader, registryError, certificateProblem } = input;
  const fatal: HealthFinding[] = [];
  const degraded: HealthFinding[] = [];
  const addDegraded = (code: HealthFinding["code"], message: string): void => {
    degraded.push({ code, message });
  };
  if (cluster === undefined) {
    fatal.push({ code: "no-node", message: "no node of the mesh responded in time" });
  } else {
    if (cluster.leaderId === "") {
      fatal.push({ code: "no-leader", message: "the mesh has no leader" });
    }
    const { connected = false, error = "" } = cluster.redis ?? {};
    if (!connected) {
      addDegraded("redis-unreachable", withReason("the nodes cannot reach Redis", error));
    } else if (error !== "") {
      addDegraded(
        "redis-behind",
        /its maxmemory|^(rebuilding|replaying)/.test(error)
          ? error
          : `Redis is behind the log: ${error}`,
      );
    }
    for (const contradiction of cluster.contradictions) {
      addDegraded("contradiction", `the log is inconsistent: ${contradiction}`);
    }
    for (const { part, message } of machineFindingsOf(cluster)) {
      if (part === "commit") fatal.push({ code: "unfit-commit", message });
      else if (part === "node") addDegraded("node-unreachable", message);
      else if (part !== "redis-access" || connected) addDegraded(`unfit-${part}`, message);
    }
  }
  if (registryError !== undefined) {
    const message = withReason("the gateway cannot reach Redis", registryError);
    addDegraded("gateway-redis-unreachable", message);
  }
  const workers = leader?.workers;
  for (const reason of leader?.logTime?.reasons ?? []) addDegraded("clock", reason);
  for (const { id, role, handlerTrouble, certificateTrouble: nodeProblem } of workers ?? []) {
    const kind = role === NodeRole.EXTERNAL ? "worker" : "node";
    if (handlerTrouble !== "") addDegraded("handlers", `${kind} ${id}: ${handlerTrouble}`);
    if (nodeProblem !== "") addDegraded("certificate", `node ${id}: ${nodeProblem}`);
  }
  if (certificateProblem !== undefined) {
    addDegraded("certificate", `the gateway: ${certificateProblem}`);
  }
  if (workers === undefined) {
    if (fatal.length === 0)
      addDegraded("workers-unknown", "the leader did not return its list of workers");
  } else if (countActive(workers) === 0) addDegraded("no-worker", "no worker is accepting tasks");
  for (const message of unservedMessages(input)) addDegraded("tasks-unserved", message);
  const status = fatal.length > 0 ? "unhealthy" : degraded.length > 0 ? "degraded" : "healthy";
  return { status, findings: [...fatal, ...degraded] };
}

/** The response of `GET /health`. */
export function healthReport(
  input: HealthInput,
): Required<Omit<HealthReport, "faultTolerance" | "readiness">> {
  const { cluster, leader, registryError } = input;
  const { status, findings } = assessHealth(input);
  const workers = leader?.workers;
  return {
    status,
    leader: cluster === undefined ? null : LEADER.value(cluster),
    redis:
      cluster === undefined
        ? { connected: registryError === undefined, error: registryError ?? null }
        : REDIS.value(cluster.redis),
    workers: workers === undefined ? null : { total: workers.length, active: countActive(workers) },
    queues: COUNTS.value(cluster?.counts),
    reasons: findings.map(({ message }) => message),
    findings: machineFindingsOf(cluster),
    advice: (cluster?.fitness?.findings ?? []).filter(isAdvice).map(({ message }) => message),
  };
}

type ClusterFitness = Pick<GetClusterResponse, "nodeId" | "fitness"> & {
  readonly members: readonly Pick<GetClusterResponse["members"][number], "id" | "reachable">[];
};

/**
 * Every part that does not work right now. A closed connection shows a lost node sooner than its missing reports do,
 * and also shows one that never reports.
 */
export function faultsOf({ nodeId, members, fitness }: ClusterFitness): FitnessFinding[] {
  const lost = members
    .filter(({ id, reachable }) => !reachable && id !== nodeId)
    .map(({ id }) => id);
  const reported = (fitness?.findings ?? []).filter(
    (one) => !isAdvice(one) && !(one.part === "node" && lost.includes(one.nodeId)),
  );
  const unreachable = lost.map((id) => ({
    ...{ nodeId: id, part: "node", peerId: "", lasting: true },
    message: unreachableText(id),
  }));
  return [...unreachable, ...reported];
}

/** The faults that affect health. */
export function machineFindingsOf(cluster: ClusterFitness | undefined): MachineFinding[] {
  return (cluster === undefined ? [] : faultsOf(cluster))
    .filter(({ lasting }) => lasting)
    .map(({ nodeId, part, peerId, message }) => ({
      ...{ node: nodeId || null, part: part as MachinePart, peer: peerId || null },
      message,
    }));
}

const isAdvice = ({ part }: FitnessFinding): boolean => part === "host";

function unservedMessages({ leader }: HealthInput): string[] {
  const unserved = leader?.coverage?.unserved ?? [];
  const named = unserved.slice(0, MAX_NAMED_QUEUES).map(({ message }) => message);
  const others = unserved.slice(named.length).reduce((sum, { count }) => sum + count, 0);
  if (others === 0) return named;
  const subject = `${others} more pending`;
  return [...named, `${subject} ${others === 1 ? "task has" : "tasks have"} no worker`];
}

function countActive(workers: readonly Worker[]): number {
  return workers.filter(({ state, paused }) => state === WorkerState.ACTIVE && paused !== true)
    .length;
}

function withReason(message: string, reason: string): string {
  return reason === "" ? message : `${message}: ${reason}`;
}
