// The mesh-facing side of an external worker. It runs the same agent as a node does, but learns of log entries
// from the node that it is attached to.
import { write } from "node:fs";
import { hostname } from "node:os";
import { isDeepStrictEqual } from "node:util";
import {
  type AttemptEnding,
  AttemptEndingCause,
  type ExternalWorkerHello,
  type HeldAttempt,
  type TaskAssignments,
  type WorkerWelcome,
} from "../../../gen/mesh/v1/external_worker_service.js";
import type { LeaseGrant, WorkerKeepalive } from "../../../gen/mesh/v1/worker_service.js";
import { freshId } from "../../../rpc/transport/fresh-random.js";
import { newOperation } from "../../../rpc/transport/operation-id.js";
import { OutageClock } from "../../../rpc/transport/outage-clock.js";
import { MeshClient } from "../../../rpc/calls/mesh-client.js";
import { type NodeDirectory, withHint } from "../../../rpc/calls/peers.js";
import { VERSION } from "../../../platform/config/version.js";
import { StallWatch } from "../../../worker/agent/stall-watch.js";
import { WorkerAgent, type LeaderChannel } from "../../../worker/agent/worker-agent.js";
import type { TaskAssignment } from "../../../worker/attempts/executor/attempt.js";
import type { FailedResult } from "../../../worker/attempts/executor/executor.js";
import { Waiters } from "../../../worker/attempts/executor/waiters.js";
import { machineMs } from "../../../worker/attempts/builtins.js";
import { WITNESS_WAIT_MS } from "../../../worker/presence/presence-streams.js";
import { SharedCell } from "../../../worker/protocol/shared-cell.js";
import { repeatTogether } from "../../../platform/timers/repeat.js";
import {
  BLOCKED_LOOP_REASON,
  type WatchedAttempts,
} from "../../../worker/protocol/watched-attempts.js";
import { DiscoveredNodes } from "../../client/discovered-nodes.js";
import type { Capacity, LogLine, ThreadSettings, ToApplication } from "../messages.js";
import { AssignedTasks } from "./assigned-tasks.js";
import type { MeshConnectionOptions, StreamMember } from "./node-stream.js";
import { WorkerGroup } from "./worker-group.js";
import { BULLMQ_TYPE_PREFIX } from "../../../contract/jobs.js";
import { FALLBACK_TYPE, MAX_PREFETCH } from "../../../contract/worker-protocol.js";
import { describeFailure } from "../../../worker/attempts/outcome.js";

/** A worker whose tasks arrive within this time of each other keeps its permit fresh for as long. */
const STEADY_AFTER_MS = 1_000;
/** A task that arrives alone needs only one permit. That is usual in a large fleet. */
const STEADY_AFTER_LONE_TASK_MS = 100;
const REPORTED_STALL_MS = 1_000;
const STUCK_LOG_INTERVAL_MS = 60_000;
/** How long a caller waits for the leader to confirm a hello. It limits the delay during an outage. */
const CONFIRMATION_TIMEOUT_MS = 1_000;
const STDERR_FD = 2;
const SESSION_BYTES = 8;
/** How long one call of a handler looks for a leader. The caller retries. */
const RETRY_FOR_MS = 5_000;

export interface MeshWorkerOptions {
  readonly mesh: MeshConnectionOptions;
  /** The workers with which it shares its streams. Default: none. */
  readonly group?: WorkerGroup;
  readonly setting: Omit<ThreadSettings, "place" | "proofs">;
  readonly application: WatchedAttempts<ToApplication>;
  /** Called before the tasks reach the application. */
  readonly onAssignments?: (message: TaskAssignments) => void;
  /** Called when the log has ended attempts, which makes their reports durable. */
  readonly onAttemptsEnded?: (attempts: readonly AttemptEnding[]) => void;
  /** See `WorkerAgentOptions`. */
  readonly isReportAwaited?: () => boolean;
  readonly isUnstarted?: (attempt: HeldAttempt) => boolean;
  /**
   * Keeps attempts for the rest of the lease when the connections to all witnesses break, although a witness that is
   * still alive may report this process as dead.
   */
  readonly outlivesWitnesses?: boolean;
}

type Availability = Pick<
  ExternalWorkerHello,
  "stuck" | "draining" | "paused" | "slots" | "throttledMs"
>;

export class MeshWorker {
  readonly #options: MeshWorkerOptions;
  readonly #tasks: AssignedTasks;
  readonly #group: WorkerGroup;
  readonly #member: StreamMember;
  #attachment = 0;
  /** Identifies this process. See `session` in the protocol. */
  readonly #session = freshId(2 * SESSION_BYTES);
  readonly #startedAtMs = Date.now();
  readonly #outage = new OutageClock();
  #client: MeshClient | undefined;
  #agent: WorkerAgent | undefined;
  #stalls: StallWatch | undefined;
  /** The worker's ID, if it uses crash detection. */
  #witnessedId: string | undefined;
  #witnessReady = Promise.resolve();
  #hasLeftWitnesses = false;
  /** The leader has slowed its keepalives, so it has no permit. */
  #isResting = false;
  /** It rests and has no tasks, so it needs no witnesses and does not check for stalls. */
  #isAsleep = false;
  /** Set while the witnesses are waking. */
  #witnessesAwake: Promise<void> | undefined;
  /** Until when it keeps its permit fresh, after a task or a change of capacity. */
  #activeUntilMs = Number.NEGATIVE_INFINITY;
  #assignedAtMs = Number.NEGATIVE_INFINITY;
  #channel: LeaderChannel | undefined;
  /** Fixed by the first welcome that includes it, because nodes may have different defaults. */
  #longLeaseMs: number | undefined;
  /** Empty before the first welcome. */
  #meshId = "";
  /** The last welcome. Held until a lease shows that the leader also knows the worker and its types. */
  #pendingWelcome: WorkerWelcome | undefined;
  #capacity: Capacity;
  #draining = false;
  /** The availability that the last hello announced. */
  #announced: Availability | undefined;
  /** The sequence of the keepalive that follows that hello, until its grant confirms both. */
  #unconfirmedSequence: number | undefined;
  readonly #onConfirmed = new Waiters();
  #stuckLoggedAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: MeshWorkerOptions) {
    this.#options = options;
    const { setting, mesh } = options;
    this.#capacity = setting;
    this.#tasks = new AssignedTasks(setting.slots);
    this.#group = options.group ?? new WorkerGroup(mesh, { mayShare: false });
    const warn = (message: string): void =>
      this.#log("warn", withHint(message, mesh.directory.hint));
    this.#member = {
      // A paused worker must not keep the others of its group on a follower.
      mayMove: () => !this.#draining && (!this.#capacity.isPaused || options.group !== undefined),
      hello: (isFirst) => this.#hello((this.#attachment += Number(isFirst))),
      onWelcome: (welcome, channel) => this.#handleWelcome(welcome, channel),
      onMessage: (message) => {
        switch (message.$case) {
          case "lease":
            this.#handleLease(message.value);
            break;
          case "assignments": {
            const isLone = performance.now() - this.#assignedAtMs > STEADY_AFTER_MS;
            this.#assignedAtMs = performance.now();
            this.#markActive(isLone ? STEADY_AFTER_LONE_TASK_MS : STEADY_AFTER_MS);
            options.onAssignments?.(message.value);
            const { tasks } = message.value;
            const changes = this.#tasks.recordAssigned(this.#name, tasks, Date.now());
            this.#agent?.entryApplied({ index: this.#tasks.seenIndex, changes });
            break;
          }
          case "endings": {
            const { index, attempts } = message.value;
            this.#agent?.entryApplied({ index, changes: this.#tasks.recordEnded(index, attempts) });
            options.onAttemptsEnded?.(attempts);
            break;
          }
        }
      },
      onDisconnected: (channel) => {
        this.#channel = undefined;
        this.#agent?.detached(channel);
      },
      onReset: (node) => this.#agent?.streamReset(node),
      onRejected: (message) => {
        // Its tasks may still run, and the witnesses would reject a stream that names it.
        if (options.group !== undefined) this.#leaveWitnesses();
        this.#agent?.meshUnreachable();
        this.#options.application.send({
          kind: "refused",
          message: withHint(message, mesh.directory.hint),
        });
      },
      onNoNodes: () => warn(`no node was found: ${lookupFailureOf(mesh.directory)}`),
      onStreamFailed: (node, reason, hasTriedAll) => {
        warn(`connection to node ${node} failed, retrying: ${reason}`);
        if (hasTriedAll) this.#agent?.meshUnreachable();
      },
    };
  }

  start(): void {
    this.#options.application.events.on("changed", () => {
      this.#announceAvailability();
      this.#logStuck();
    });
    this.#group.add(this.#member);
  }

  /** The application's thread has already applied the new capacity. */
  setCapacity(capacity: Capacity): void {
    this.#capacity = capacity;
    this.#markActive();
    this.#agent?.executor.resize(capacity.slots);
    this.#announceAvailability();
  }

  /** Resolves once the leader knows the capacity. A call to the leader can overtake the worker's stream. */
  async confirmCapacity(): Promise<void> {
    if (this.#unconfirmedSequence !== undefined)
      await this.#onConfirmed.wait(CONFIRMATION_TIMEOUT_MS);
  }

  /**
   * Stops taking tasks, gives running ones `graceMs` to finish, and waits for the mesh to acknowledge their
   * outcomes.
   * @param unreported attempts that need no report
   * @param abandons whether some of those still run, and cannot be stopped. They last until the lease expires.
   */
  async stop(graceMs: number, unreported: HeldAttempt[] = [], abandons = false): Promise<void> {
    // The attempts of a worker that has announced its shutdown would not count as lost.
    if (abandons) this.#leaveWitnesses();
    else this.#draining = true;
    this.#group.streamOf(this.#member)?.reconnectNow();
    this.#resendHello();
    this.#markActive();
    this.#options.application.returnPrefetched();
    const index = this.#tasks.seenIndex;
    const endings = unreported.map((one) => ({ ...one, cause: AttemptEndingCause.RELEASED }));
    this.#agent?.entryApplied({ index, changes: this.#tasks.recordEnded(index, endings) });
    await this.#agent?.stop(graceMs, { awaitsAssignments: this.#draining });
    this.#stalls?.stop();
    this.#client?.stop();
    await this.#group.remove(this.#member);
    this.#options.application.send({ kind: "stopped" });
    await this.#options.application.close();
  }

  get #name(): string {
    return this.#options.setting.name;
  }

  get #availability(): Availability {
    const { stuck } = this.#options.application;
    const { slots, isPaused, throttledMs } = this.#capacity;
    const draining = this.#draining;
    return { stuck, draining, paused: isPaused && !draining, slots, throttledMs };
  }

  #resendHello(): void {
    this.#group.streamOf(this.#member)?.resendHello(this.#member);
  }

  #announceAvailability(): void {
    if (isDeepStrictEqual(this.#availability, this.#announced)) return;
    this.#resendHello();
    this.#unconfirmedSequence = this.#agent?.renewLease();
  }

  /**
   * Writes directly to stderr's file descriptor, because the application's logger and `process.stderr` both
   * depend on the blocked thread.
   */
  #logStuck(): void {
    const { stuck } = this.#options.application;
    if (stuck === undefined || performance.now() - this.#stuckLoggedAtMs < STUCK_LOG_INTERVAL_MS)
      return;
    this.#stuckLoggedAtMs = performance.now();
    const remedy = "move synchronous work to a thread or a child process";
    write(
      STDERR_FD,
      `taskmesh worker: taking no new tasks: ${stuck}; ${remedy}\n`,
      () => undefined,
    );
    // Delivered when the event loop resumes.
    this.#log("warn", "the event loop was blocked and has resumed", { cause: stuck });
  }

  #hello(attachment: number) {
    this.#announced = this.#availability;
    const { setting } = this.#options;
    const { name, types, labels, queues, fallbackExcept, defaults, batchTypes } = setting;
    return {
      name,
      session: this.#session,
      version: VERSION,
      attachment,
      types: [...types],
      labels: [...labels],
      queues: [...queues],
      fallback: fallbackExcept && { except: [...fallbackExcept], exceptPrefix: BULLMQ_TYPE_PREFIX },
      ...this.#announced,
      seenIndex: this.#tasks.seenIndex,
      meshId: this.#meshId,
      longLeaseMs: this.#longLeaseMs ?? setting.leaseMs ?? 0,
      prefetch: setting.prefetch ? MAX_PREFETCH : undefined,
      hasOwnSpans: setting.hasOwnSpans,
      defaults: defaults && { items: defaults.filter(({ type }) => types.includes(type)) },
      batchTypes: batchTypes && { items: [...batchTypes] },
      held: this.#tasks.held(),
      host: hostname(),
      pid: process.pid,
      startedAtMs: this.#startedAtMs,
    };
  }

  #handleWelcome(welcome: WorkerWelcome, channel: LeaderChannel): void {
    const { workerId, leaseMs, longLeaseMs, fastTakeover = false, meshId } = welcome;
    if (meshId !== this.#meshId) {
      this.#tasks.resetIndex();
      this.#agent?.meshChanged();
    }
    this.#meshId = meshId;
    this.#longLeaseMs ??= longLeaseMs;
    this.#announceAvailability();
    const agent = (this.#agent ??= this.#createAgent(leaseMs));
    if (fastTakeover && this.#options.setting.fastTakeover) this.#witnessedId = workerId;
    this.#findWitnesses(agent.leaseRemainingMs === undefined ? WITNESS_WAIT_MS : 0);
    this.#channel = channel;
    this.#pendingWelcome = welcome;
    void this.#witnessReady.then(() => {
      if (this.#channel === channel) agent.attached(channel);
    });
  }

  /** Undefined while the worker needs a fresh permit, or waits for the mesh. */
  #paceRequest(): Pick<WorkerKeepalive, "steady"> | undefined {
    if (this.#draining || performance.now() < this.#activeUntilMs) return undefined;
    return this.#options.application.runsAll(this.#tasks.held()) ? { steady: true } : undefined;
  }

  #handleLease(grant: LeaseGrant): void {
    if (grant.sequence >= (this.#unconfirmedSequence ?? 0)) {
      this.#unconfirmedSequence = undefined;
      this.#onConfirmed.wake();
    }
    // A task may have arrived since the keepalive was sent.
    const idleMs = grant.idleMs !== undefined && this.#paceRequest() ? grant.idleMs : undefined;
    this.#isResting = idleMs !== undefined;
    this.#setAsleep(this.#isResting && this.#tasks.size === 0);
    const apply = (): void => {
      this.#agent?.leaseGranted({ ...grant, idleMs });
      this.#reportAttached();
    };
    // The permit would let a task start before a crash can be detected.
    if (this.#witnessesAwake === undefined) apply();
    else void this.#witnessesAwake.then(apply);
  }

  #markActive(forMs = STEADY_AFTER_MS): void {
    this.#activeUntilMs = Math.max(this.#activeUntilMs, performance.now() + forMs);
    if (!this.#isResting) return;
    this.#isResting = false;
    this.#setAsleep(false);
    this.#agent?.renewLease();
  }

  #setAsleep(isAsleep: boolean): void {
    if (isAsleep === this.#isAsleep || this.#draining) return;
    this.#isAsleep = isAsleep;
    if (isAsleep) {
      this.#stalls?.stop();
      return;
    }
    this.#stalls?.start();
    this.#witnessesAwake = this.#group.wakeWitnesses(this.#member);
    void this.#witnessesAwake?.then(() => (this.#witnessesAwake = undefined));
  }

  #findWitnesses(waitMs: number): void {
    const workerId = this.#hasLeftWitnesses ? undefined : this.#witnessedId;
    if (workerId === undefined || this.#group.isWitnessed(this.#member)) return;
    this.#witnessReady = new Promise((resolve) => {
      setTimeout(resolve, waitMs);
      this.#group.startWitnessing(this.#member, {
        workerId,
        isNeeded: () => !this.#isAsleep,
        onEstablished: resolve,
        onUncovered: () => {
          if (this.#options.outlivesWitnesses !== true) this.#agent?.disconnected();
        },
      });
    });
  }

  /** From now on, the tasks last until the lease expires. */
  #leaveWitnesses(): void {
    this.#hasLeftWitnesses = true;
    this.#group.stopWitnessing(this.#member, { isLeaving: true });
  }

  #reportAttached(): void {
    if (this.#pendingWelcome === undefined) return;
    const { workerId, nodes } = this.#pendingWelcome;
    this.#pendingWelcome = undefined;
    const stream = this.#group.streamOf(this.#member);
    void stream?.checkVersion().then(() => {
      if (stream.members.has(this.#member))
        this.#options.application.send({ kind: "attached", workerId, nodes });
    });
  }

  #createAgent(leaseMs: number): WorkerAgent {
    const { setting, application } = this.#options;
    const repeat = this.#options.group && repeatTogether;
    const stalls = new StallWatch({
      repeat,
      monotonicMs: () => performance.now(),
      thresholdMs: Math.min(REPORTED_STALL_MS, this.#longLeaseMs ?? leaseMs),
      onThresholdExceeded: (stallMs) => {
        this.#log("warn", `the process stalled for ${Math.round(stallMs)} ms`, {
          stallMs: Math.round(stallMs),
        });
        if (stallMs > (this.#longLeaseMs ?? leaseMs)) agent.stalled();
      },
    });
    const cell = new SharedCell(setting.cell);
    const types = new Set(setting.types);
    const agent: WorkerAgent = new WorkerAgent({
      repeat,
      nodeId: this.#name,
      leaseMs,
      table: this.#tasks,
      definitions: { get: (taskId) => this.#tasks.definitionOf(taskId) },
      keepsSlot: ({ assignment }) => this.#tasks.keepsSlot(assignment.taskId),
      startupIndex: 0,
      executor: {
        slots: this.#capacity.slots,
        hostEnforcesSlots: true,
        batchTypes: setting.batchTypes,
        handlers: {
          get: (type) =>
            types.has(type) || types.has(FALLBACK_TYPE) ? { place: "host" } : undefined,
        },
        places: { host: application },
        failed: (assignment, result) => this.#logFailure(assignment, result),
      },
      mesh: {
        submit: (request, signal) => this.#openClient().submit(request, signal),
        recordSteps: (request) => this.#openClient().recordSteps(request),
        syncWorkflow: (request, signal) =>
          this.#openClient().call("syncWorkflow", request, { signal }),
        listKnownChildren: (request, signal) =>
          this.#openClient().call("listKnownChildren", request, { signal }),
        listResults: (request, signal) =>
          this.#openClient().call("listTaskResults", request, { signal }),
        blockLimit: (request, signal) =>
          this.#openClient().call(
            "blockLimit",
            { ...request, operation: newOperation(Date.now()) },
            { signal },
          ),
        appendChunks: (request, signal) =>
          this.#openClient().call("appendChunks", request, { signal }),
      },
      onLease: (remainingMs) => (cell.leaseUntilMs = machineMs() + remainingMs),
      onLeaseChange: (isHeld) => {
        if (!isHeld) cell.leaseUntilMs = 0;
      },
      isReportAwaited: this.#options.isReportAwaited,
      isUnstarted: this.#options.isUnstarted,
      paceRequest: () => this.#paceRequest(),
      checkForStall: () => stalls.check(),
      // Assignments include their definitions.
      fetchDefinitions: () => Promise.resolve(new Map()),
      monotonicMs: () => performance.now(),
      logger: {
        warn: (fields: object, message: string) => this.#log("warn", message, fields),
        debug: () => undefined,
      },
    });
    stalls.start();
    agent.start();
    this.#stalls = stalls;
    return agent;
  }

  /** Handlers call the mesh outside the worker's stream. It connects lazily, because most make no calls. */
  #openClient(): MeshClient {
    if (this.#client === undefined) {
      const stream = this.#group.streamOf(this.#member);
      const records = () => (stream?.nodes ?? []).map((address) => ({ id: address, address }));
      const directory = { records, formation: undefined };
      this.#client = new MeshClient({
        ...this.#options.mesh,
        directory,
        retryForMs: RETRY_FOR_MS,
        outage: this.#outage,
      });
      this.#client.start();
    }
    return this.#client;
  }

  #logFailure({ taskId, type, attempt }: TaskAssignment, result: FailedResult): void {
    const fields = { taskId, taskType: type, attempt };
    if (result.kind === "handed-back") {
      const level = result.reason === BLOCKED_LOOP_REASON ? "debug" : "warn";
      this.#log(level, `an attempt was handed back: ${result.reason}`, fields);
      return;
    }
    const { stack = "" } = result.withheldError ?? result.failure.error ?? {};
    this.#log("warn", describeFailure(result), { ...fields, stack });
  }

  #log(level: LogLine["level"], message: string, fields: object = {}): void {
    this.#options.application.send({
      kind: "said",
      line: { level, message, fields: { ...fields } },
    });
  }
}

function lookupFailureOf(directory: NodeDirectory): string {
  return (
    (directory instanceof DiscoveredNodes ? directory.failure : undefined) ??
    "none has responded yet"
  );
}
