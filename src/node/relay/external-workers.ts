// Tracks the external workers that are attached to this node, each by its newest stream.
import {
  type ExternalWorkerBackend,
  type WorkerConnection,
  foreignSessionError,
  checkTakeover,
} from "../api/workers/external-worker-service.js";
import type {
  ExternalWorkerHello,
  WorkerWelcome,
} from "../../gen/mesh/v1/external_worker_service.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import { externalWorkerId } from "../../contract/input/identifiers.js";
import { QueueError } from "../../contract/errors.js";
import { MAX_NODE_WORKERS } from "../../contract/worker-protocol.js";
import { sidelinedError } from "../api/forwarding/detour.js";
import { ClientQuota } from "../../rpc/transport/client-quota.js";
import type { NodeFitness } from "../api/handlers.js";
import type { AppliedEntry, QueueMachine } from "../../queue/state/queue-machine.js";
import { ExternalWorker, type ExternalWorkerOptions } from "./external-worker.js";

/** Maximum streams per node. A rejected worker tries the next node. */
const MAX_STREAMS = 1_000;
/** Retry delay for a rejected worker. */
const RETRY_AFTER_MS = 1_000;

export interface ExternalWorkersOptions extends Pick<
  ExternalWorkerOptions,
  "fetchDefinitions" | "keyring" | "keepsSlot" | "link" | "logger"
> {
  readonly nodeId: string;
  /** host:port of this node. */
  readonly address: string;
  readonly meshId: string;
  /** The short lease. */
  readonly leaseMs: number;
  /** For workers that request the default long lease. */
  readonly longLeaseMs: number;
  readonly fastTakeover: boolean;
  readonly machine: Pick<QueueMachine, "table" | "definitions" | "appliedIndex">;
  /** host:port of this node, and then of the other members. */
  readonly addresses: () => readonly string[];
}

export class ExternalWorkers implements ExternalWorkerBackend {
  readonly #options: ExternalWorkersOptions;
  readonly #workers = new Map<string, ExternalWorker>();
  /** Its clients are processes, because each may have many streams. */
  readonly #quota = new ClientQuota({ name: "external workers", perServer: MAX_NODE_WORKERS });
  /** Workers that have seen more of the log than this node has applied. */
  readonly #workersAhead = new Set<ExternalWorker>();
  /** The number that identifies each stream to the leader, and how many workers it has. */
  readonly #streams = new Map<object | undefined, { readonly number: number; workers: number }>();
  #lastStreamNumber = 0;
  #announcedAddresses = "";
  #isStopped = false;
  #sidelinedBy: NodeFitness["sidelinedBy"];
  /** The workers that were sent to other nodes since this one was sidelined. */
  readonly #sentAway = new Set<string>();

  constructor(options: ExternalWorkersOptions) {
    this.#options = options;
  }

  /** @throws QueueError "no_leader", "overloaded", "superseded", "forbidden" */
  connect(hello: ExternalWorkerHello, connection: WorkerConnection): ExternalWorker {
    if (this.#isStopped) throw stoppingError();
    const id = externalWorkerId(hello.name, hello.session);
    // The workers of a stream move together, so only the first is sent away.
    const isNewStream = !this.#streams.has(connection.sharedStream);
    if (isNewStream && this.#sendsAway(id)) throw sidelinedError();
    const previous = this.#workers.get(id);
    if (previous !== undefined) checkTakeover(hello, previous.queues);
    const running = [...this.#options.machine.table.ofNode(id)];
    if (!running.every(({ assignment }) => connection.canServe(assignment.queue)))
      throw foreignSessionError();
    if (previous !== undefined && previous.attachment >= hello.attachment) throw supersededError();
    if (previous === undefined && isNewStream && this.#streams.size >= MAX_STREAMS)
      throw limitError(`${MAX_STREAMS} worker streams`);
    previous?.close(supersededError());
    const releaseQuota = this.#quota.take(`${hello.host} ${hello.pid}`);
    const { machine, fetchDefinitions, keyring, link, logger } = this.#options;
    const leaseMs = hello.longLeaseMs === 0 ? this.#options.longLeaseMs : hello.longLeaseMs;
    const worker: ExternalWorker = new ExternalWorker({
      ...{ id, connection, fetchDefinitions, keyring, link, logger },
      keepsSlot: this.#options.keepsSlot,
      hello: this.#withoutForeignIndex(hello),
      table: machine.table,
      appliedIndex: () => machine.appliedIndex,
      definitions: machine.definitions,
      toLeaderHello: (newest) => ({
        ...this.#toLeaderHello(id, hello.attachment, newest),
        leaseMs,
        stream: this.#streams.get(worker.stream)?.number,
      }),
      welcome: () => this.#welcome(id, leaseMs, this.#streams.get(worker.stream)?.number),
      onClose: () => {
        if (this.#workers.get(id) === worker) this.#workers.delete(id);
        releaseQuota();
        this.#workersAhead.delete(worker);
        this.#countOnStream(worker, -1);
        logger.info({ worker: id }, "external worker detached");
      },
    });
    this.#workers.set(id, worker);
    this.#countOnStream(worker, 1);
    logger.info({ worker: id, concurrency: hello.slots }, "external worker attached");
    if (!worker.startIfCaughtUp(machine.appliedIndex)) this.#workersAhead.add(worker);
    return worker;
  }

  /** Passes an applied entry's changes to the affected workers. */
  entryApplied({ index, changes }: AppliedEntry): void {
    if (this.#workers.size === 0) return;
    const affected = new Set<ExternalWorker>();
    for (const change of changes) {
      const running = "running" in change ? change.running : undefined;
      const worker = running && this.#workers.get(running.nodeId);
      if (running === undefined || worker === undefined || !("running" in change)) continue;
      worker.onChange(change, running);
      affected.add(worker);
    }
    for (const worker of affected) worker.flush(index);
    this.#startCaughtUpWorkers(index);
  }

  /** Call after a snapshot has replaced the tables, as of `index`. */
  onRestored(index: number): void {
    for (const worker of this.#workers.values()) worker.reconcile(index);
    this.#startCaughtUpWorkers(index);
  }

  /** Call when the leader may have changed. */
  follow(): void {
    for (const worker of this.#workers.values()) worker.follow();
  }

  /** Call when the members or their addresses may have changed. Workers learn of them only from a welcome. */
  announceAddresses(): void {
    const addresses = this.#options.addresses().toSorted().join();
    if (addresses === this.#announcedAddresses) return;
    this.#announcedAddresses = addresses;
    for (const worker of this.#workers.values()) worker.repeatWelcome();
  }

  /** Sends the workers to other nodes while this one is sidelined. They keep their running tasks. */
  setSidelined(sidelinedBy: NodeFitness["sidelinedBy"]): void {
    if (sidelinedBy === this.#sidelinedBy) return;
    this.#sidelinedBy = sidelinedBy;
    this.#sentAway.clear();
    for (const [id, worker] of [...this.#workers])
      if (this.#sendsAway(id)) worker.close(sidelinedError());
  }

  /** Sends every worker to another node, and accepts no more. */
  stop(): void {
    this.#isStopped = true;
    for (const worker of [...this.#workers.values()]) worker.close(stoppingError());
  }

  /** A worker that returns may reach no other node, so it is served unless this node can deliver nothing. */
  #sendsAway(id: string): boolean {
    if (this.#sidelinedBy === undefined) return false;
    if (this.#sidelinedBy === "stalled") return true;
    if (this.#sentAway.delete(id)) return false;
    if (this.#sentAway.size >= MAX_NODE_WORKERS) this.#sentAway.clear();
    this.#sentAway.add(id);
    return true;
  }

  #countOnStream({ stream }: ExternalWorker, change: 1 | -1): void {
    const record = this.#streams.get(stream) ?? { number: ++this.#lastStreamNumber, workers: 0 };
    record.workers += change;
    if (record.workers > 0) this.#streams.set(stream, record);
    else this.#streams.delete(stream);
  }

  #startCaughtUpWorkers(index: number): void {
    for (const worker of this.#workersAhead)
      if (worker.startIfCaughtUp(index)) this.#workersAhead.delete(worker);
  }

  /** An index that the session saw in an earlier mesh at this address belongs to another log. */
  #withoutForeignIndex(hello: ExternalWorkerHello): ExternalWorkerHello {
    const isForeign = hello.meshId !== "" && hello.meshId !== this.#options.meshId;
    return isForeign ? { ...hello, seenIndex: 0 } : hello;
  }

  #welcome(workerId: string, longLeaseMs: number | undefined, stream = 0): WorkerWelcome {
    const { nodeId, leaseMs, fastTakeover, meshId, addresses } = this.#options;
    // If this node fails, a worker tries the others in order. The order varies, so that they share the workers.
    const [own = "", ...others] = addresses();
    const first = stream % Math.max(1, others.length);
    return {
      workerId,
      leaseMs,
      longLeaseMs,
      fastTakeover,
      nodeId,
      meshId,
      nodes: [own, ...others.slice(first), ...others.slice(0, first)],
    };
  }

  #toLeaderHello(id: string, attachment: number, hello: ExternalWorkerHello): WorkerHello {
    const { nodeId, address, meshId } = this.#options;
    const { slots, types, labels, queues, host, pid, version, startedAtMs } = hello;
    const { stuck = "", paused, draining, fallback } = hello;
    return {
      nodeId: id,
      attachedBy: nodeId,
      address,
      meshId,
      attachment,
      types,
      labels,
      queues,
      host,
      pid,
      version,
      draining,
      startedAtMs,
      concurrency: slots,
      prefetch: hello.prefetch,
      paused,
      throttledMs: hello.throttledMs,
      fallback,
      onlyLabel: hello.onlyLabel,
      hasOwnSpans: hello.hasOwnSpans,
      defaults: hello.defaults,
      batchTypes: hello.batchTypes,
      stalls: 0,
      longestStallMs: 0,
      heldTypes: stuck === "" ? [] : types,
      handlerTrouble: stuck,
      certificateTrouble: "",
      blockingTypes: [],
      speaks: 0,
    };
  }
}

function limitError(limit: string): QueueError {
  const message = `this node has reached its limit of ${limit}: try another one`;
  return new QueueError("overloaded", message, { retryAfterMs: RETRY_AFTER_MS });
}

function stoppingError(): QueueError {
  return new QueueError("no_leader", "this node is stopping: connect to another one", {
    retryAfterMs: 0,
  });
}

function supersededError(): QueueError {
  const message = "this stream was replaced by a newer one in the same session";
  return new QueueError("superseded", message);
}
