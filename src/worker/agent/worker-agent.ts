// The worker agent reads its assignments from the log, runs them while it holds a lease from the leader, and
// reports their outcomes.
import { DefinitionQueue, type DefinitionSources } from "./definition-queue.js";
import { withHandlerFields } from "../../contract/resources/submission.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type {
  LeaseGrant,
  TaskReport,
  TaskLog,
  TaskProgress,
  WorkerKeepalive,
} from "../../gen/mesh/v1/worker_service.js";
import {
  type QueueChange,
  type RunningTask,
  DISCONNECTED,
  LEASE_EXPIRED,
  LEASE_LOST,
  LEASE_REVOKED,
  RESTARTED,
  STALLED,
  isPrefetched,
  UNSTARTED,
} from "../../contract/worker-protocol.js";
import { oncePerEpisode } from "../../rpc/calls/writer-scope.js";
import type { TransportLogger } from "../../rpc/transport/status.js";
import { decryptDefinition } from "../../security/encryption/decrypt.js";
import { DecryptionError, EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import { Executor, type ExecutorOptions } from "../attempts/executor/executor.js";
import { Waiters } from "../attempts/executor/waiters.js";
import { describeThrown } from "../attempts/outcome.js";
import { ChunkOutbox } from "./chunk-outbox.js";
import { HandlerCalls, type MeshAccess } from "./handler-calls.js";
import { TimedLease, type TimedLeaseOptions } from "./lease.js";
import {
  LogOutbox,
  ProgressOutbox,
  ReportOutbox,
  decryptionFailureReport,
  handBackReport,
  isHandBack,
} from "./outboxes.js";
import { StartPermit } from "./start-permit.js";
import { machineMs } from "../attempts/builtins.js";
import { payloadText } from "../../wire/payload.js";

const STOP_ACK_TIMEOUT_MS = 3_000;
/** Shorter than the leader's probe timeout, so that a blocked handler does not make the node unreachable. */
export const REVOCATION_WAIT_MS = 30;
/** The abort reason that a handler gets when the log ends its attempt. */
const ABORT_REASONS = {
  finished: "superseded",
  released: "superseded",
  cancelled: "cancelled",
  overdue: "deadline-exceeded",
} as const;

export class WorkerAgent {
  readonly #options: WorkerAgentOptions;
  readonly executor: Executor;
  readonly #outbox: ReportOutbox;
  readonly #progress: ProgressOutbox;
  readonly #logs: LogOutbox;
  readonly #chunks: ChunkOutbox;
  readonly #lease: TimedLease;
  /** Assigned tasks that still wait for the lease or for their definition. */
  readonly #awaiting: DefinitionQueue;
  readonly #calls: HandlerCalls;
  #channel: LeaderChannel | undefined;
  /** Assignments up to this index may have been revoked while this worker held no lease. */
  #staleThroughIndex = 0;
  #permit = new StartPermit();
  /** The highest recall index for which no recalled task can start any more. */
  #recalledIndex = 0;
  /** Set while `stop` waits for a grant without tasks, in response to this keepalive or a later one. */
  #stopSequence: number | undefined;
  readonly #onUnassigned = new Waiters();
  #isMeshUnreachable = false;

  constructor(options: WorkerAgentOptions) {
    this.#options = options;
    this.#outbox = new ReportOutbox(
      (reports) => this.#send(reports),
      (report) => this.executor.aborts.has(report) || this.#chunks.has(report.taskId),
    );
    this.#chunks = new ChunkOutbox({
      send: (attempts, signal) => this.#calls.appendChunks(attempts, signal),
      onSettled: () => this.#outbox.sendUnblocked(),
      onFailed: (error) =>
        options.logger.warn({ cause: describeThrown(error) }, "chunks of live output were dropped"),
    });
    this.#progress = new ProgressOutbox((progress) => this.#channel?.sendProgress(progress));
    this.#logs = new LogOutbox((logs) => {
      this.#channel?.sendLogs(logs);
      return this.#channel !== undefined;
    });
    this.#lease = new TimedLease({
      ...options,
      onKeepaliveDue: () => this.#sendKeepalive(),
      onExpired: () => this.#abortAndHandBackAll(LEASE_LOST),
      onChange: (isHeld) => options.onLeaseChange?.(isHeld, this.executor.assignments().length),
    });
    this.#awaiting = new DefinitionQueue({
      ...options,
      onReady: () => this.#startAwaiting(),
      handBack: (running) => this.#handBack(running, UNSTARTED),
    });
    const calls = (this.#calls = new HandlerCalls(options.mesh));
    const onMemoryWait = oncePerEpisode(() =>
      options.logger.warn({}, "Redis is full, so tasks wait for memory"),
    );
    this.executor = new Executor({
      ...options.executor,
      report: (report) => {
        options.checkForStall();
        // The log may have released an attempt that finished after the lease was lost.
        if (this.#isAssigned(report)) this.#report(report);
      },
      mayStart: () => {
        options.checkForStall();
        return this.#lease.check();
      },
      handleRequest: (assignment, request, signal) => {
        if (request.kind === "memory") onMemoryWait();
        return calls.handle(assignment, request, signal);
      },
      recordLate: (fact) => void calls.recordLate(fact),
      progress: (taskId, fence, percent = 0, data) =>
        this.#progress.add({ taskId, fence, percent, data }),
      chunk: ({ taskId, fence }, sequence, json) => this.#chunks.add(taskId, fence, sequence, json),
      line: (assignment, line) => {
        options.executor.line?.(assignment, line);
        this.#logs.add(assignment, line);
      },
    });
    this.executor.aborts.onRemoved(() => this.#outbox.sendUnblocked());
  }

  /** Starts sending keepalives, several per lease. */
  start(): void {
    this.#lease.start();
  }

  /** Stops taking tasks, and finishes or hands back the current ones. Stays attached to the leader. */
  async drain(graceMs: number): Promise<void> {
    this.#handBackAwaiting("the node is drained");
    await this.executor.stop(graceMs);
  }

  /**
   * Finishes or hands back running tasks, and waits for the log to acknowledge them. With `awaitsAssignments`, it
   * also hands back the tasks that are still in flight. The worker must have announced that it is draining.
   */
  async stop(graceMs: number, { awaitsAssignments = false } = {}): Promise<void> {
    await this.executor.stop(graceMs);
    this.#handBackAwaiting("the node is stopping");
    await this.#chunks.stop(STOP_ACK_TIMEOUT_MS);
    const deadlineMs = this.#options.monotonicMs() + STOP_ACK_TIMEOUT_MS;
    const remainingMs = (): number => Math.max(0, deadlineMs - this.#options.monotonicMs());
    await this.#outbox.waitUntilAcknowledged(STOP_ACK_TIMEOUT_MS);
    if (awaitsAssignments) {
      // A task that arrived after the stream had closed would stay assigned until the lease expired.
      // If the stream breaks, the next node delivers it.
      this.#stopSequence = this.#sendKeepalive() ?? 0;
      if (!this.#isMeshUnreachable) await this.#onUnassigned.wait(remainingMs());
      await this.#outbox.waitUntilAcknowledged(remainingMs());
    }
    this.#awaiting.stop();
    this.#lease.stop();
    this.#progress.stop();
    this.#logs.stop();
  }

  /** Remaining lease time in milliseconds. Undefined if the lease is not held. */
  get leaseRemainingMs(): number | undefined {
    return this.#lease.isHeld() ? this.#lease.remainingMs() : undefined;
  }

  /** Time since the lease was last renewed; Infinity before the first grant. */
  get leaseAgeMs(): number {
    return this.#lease.ageMs();
  }

  /** Attaches to a leader. Requests the lease and resends what an earlier leader may have missed. */
  attached(channel: LeaderChannel): void {
    this.#channel = channel;
    this.#isMeshUnreachable = false;
    this.#sendKeepalive();
    this.#logs.flush();
    this.#outbox.resend();
  }

  /** Requests a lease and a permit now, as a worker must after a new hello or after it was idle. See `#sendKeepalive`. */
  renewLease(): number | undefined {
    return this.#sendKeepalive();
  }

  /** The worker has joined a mesh with a different log, so the indexes that it remembers are invalid. */
  meshChanged(): void {
    this.#permit = new StartPermit();
    this.#recalledIndex = 0;
  }

  /** The stream to the leader ended. Its lease stays valid until it expires. */
  detached(channel: LeaderChannel): void {
    if (this.#channel === channel) this.#channel = undefined;
  }

  /** No node serves this worker, so `stop` need not wait for assignments. */
  meshUnreachable(): void {
    this.#isMeshUnreachable = true;
    this.#onUnassigned.wake();
  }

  /** The stream to `address` was reset by something other than the node. */
  streamReset(address: string): void {
    this.#outbox.streamReset(address);
  }

  /**
   * Handles a lease grant. A node that was frozen or partitioned may have applied assignments that were since
   * given to others.
   */
  leaseGranted(grant: LeaseGrant): void {
    const { sequence, leaseMs, idleMs, index, recallIndex = 0 } = grant;
    this.#options.checkForStall();
    const wasHeld = this.#lease.check();
    // Apply the recall before the permit is renewed, even if the grant is a duplicate.
    if (this.#permit.recall(grant)) void this.#recall(recallIndex);
    if (!this.#lease.recordGrant(sequence, leaseMs, idleMs)) return;
    if (grant.hasTasks !== true && sequence >= (this.#stopSequence ?? Infinity))
      this.#onUnassigned.wake();
    const nowMs = machineMs();
    this.#permit.recordGrant(grant, nowMs - this.#lease.ageMs(), nowMs);
    // A worker that pauses its keepalives may have no witnesses, so it must not start a task that could crash it.
    this.executor.permit(idleMs === undefined ? this.#permit.expiresAtMs : 0);
    this.#options.onLease?.(this.#lease.remainingMs());
    if (!wasHeld) this.#staleThroughIndex = Math.max(this.#staleThroughIndex, index);
    this.#startAwaiting();
  }

  /** The event loop stalled for longer than the lease, so earlier grants are invalid. */
  stalled(): void {
    this.#lease.revoke();
    this.#abortAndHandBackAll(STALLED);
  }

  /**
   * Gives up the lease regardless of its remaining time, because the leader may conclude that this process has
   * crashed.
   */
  disconnected(): void {
    this.#lease.revoke();
    this.#abortAndHandBackAll(DISCONNECTED);
  }

  /**
   * The leader revokes its assignments up to `index`. None of them continues or starts here, even if a lease is
   * granted later.
   *
   * @returns whether the aborts have reached their handlers, and the unacknowledged reports. If they have not,
   *   the reports exclude hand-backs, and the leader must ask again or wait for the lease.
   */
  async revoked(index: number): Promise<{ isConfirmed: boolean; reports: readonly TaskReport[] }> {
    this.#options.checkForStall();
    this.#lease.revoke();
    this.#staleThroughIndex = Math.max(this.#staleThroughIndex, index);
    this.#abortAndHandBackAll(LEASE_REVOKED);
    const { aborts } = this.executor;
    const isConfirmed = await aborts.deliveredWithin(REVOCATION_WAIT_MS);
    const reports = this.#outbox
      .all()
      .filter((one) => isConfirmed || !(aborts.has(one) || isHandBack(one)));
    return { isConfirmed, reports };
  }

  /**
   * Handles an applied entry. Its assignments to this node start once the lease allows. Attempts that it ends
   * are acknowledged or aborted.
   */
  entryApplied({ index, changes }: { index: number; changes: readonly QueueChange[] }): void {
    this.#options.checkForStall();
    for (const change of changes) {
      switch (change.kind) {
        case "assigned":
          if (change.running.nodeId === this.#options.nodeId)
            this.#handleAssigned(change.running, index <= this.#options.startupIndex);
          break;
        case "finished":
        case "released":
        case "cancelled":
        case "overdue":
          this.#outbox.acknowledge(change);
          if (change.running?.nodeId === this.#options.nodeId) {
            const { assignment, fence } = change.running;
            this.#awaiting.drop(change.running);
            this.executor.abort(assignment.taskId, fence, ABORT_REASONS[change.kind]);
          }
          break;
        case "submitted":
        case "retried":
        case "settled":
          break;
      }
    }
    this.#permit.observeLog(index, (attempt) => this.#isAssigned(attempt));
    this.#startAwaiting();
  }

  /**
   * Reconciles with a restored snapshot. Aborts attempts that are no longer assigned to this node and queues
   * new ones, except those that an earlier process ran.
   *
   * @param startupIndex assignments up to this index ran in an earlier process
   */
  restored(startupIndex: number): void {
    const { table, nodeId } = this.#options;
    const isAssignedHere = (taskId: string, fence: number): boolean => {
      const running = table.get(taskId);
      return running?.fence === fence && running.nodeId === nodeId;
    };
    const held = new Set<string>();
    for (const { taskId, fence } of this.executor.assignments()) {
      if (isAssignedHere(taskId, fence)) held.add(taskId);
      else this.executor.abort(taskId, fence, "superseded");
    }
    this.#awaiting.clear();
    this.#outbox.retainOnly(isAssignedHere);
    for (const running of table.ofNode(nodeId)) {
      const { taskId } = running.assignment;
      if (held.has(taskId) || this.#outbox.has(taskId)) continue;
      this.#handleAssigned(running, running.fence <= startupIndex);
    }
    this.#startAwaiting();
  }

  #handleAssigned(running: RunningTask, ranInEarlierProcess: boolean): void {
    if (ranInEarlierProcess) this.#handBack(running, RESTARTED);
    else this.#awaiting.add(running);
  }

  #startAwaiting(): void {
    if (this.#awaiting.size === 0 || !this.#lease.isHeld()) return;
    this.#handBackAwaiting(LEASE_EXPIRED, this.#staleThroughIndex);
    this.#awaiting.drain((running, definition) => {
      this.#run(running, definition);
      return true;
    });
  }

  #handBackAwaiting(reason: string, throughIndex = Infinity): void {
    for (const running of this.#awaiting.remove(({ fence }) => fence <= throughIndex))
      this.#handBack(running, isPrefetched(running) ? UNSTARTED : reason);
  }

  #run(running: RunningTask, encrypted: TaskDefinition): void {
    const { assignment, fence } = running;
    let startByMs: number | undefined;
    if (isPrefetched(running))
      startByMs = this.#permit.accept(fence, encrypted.data.length, machineMs());
    const isReturned = isPrefetched(running)
      ? startByMs === undefined
      : this.#permit.isRecalled({ taskId: assignment.taskId, fence });
    if (isReturned) {
      this.#handBack(running, UNSTARTED);
      return;
    }
    let definition: TaskDefinition;
    try {
      definition = decryptDefinition(encrypted, this.#options.keyring ?? EMPTY_KEYRING);
    } catch (error) {
      if (!(error instanceof DecryptionError)) throw error;
      this.#outbox.add(decryptionFailureReport(running, error));
      return;
    }
    const taskAssignment = withHandlerFields(definition, {
      taskId: assignment.taskId,
      fence,
      type: definition.type,
      dataJson: payloadText(definition.data),
      createdAtMs: definition.createdAtMs,
      attempt: assignment.attempt,
      maxAttempts: assignment.maxAttempts,
      backoff: assignment.backoff,
      resumed: assignment.resumed,
      timeoutMs: definition.timeoutMs,
      traceparent: definition.traceparent,
      tracestate: definition.tracestate,
      after: definition.after,
      startByMs,
      batch: assignment.batch,
      keepsSlot: this.#options.keepsSlot?.(running),
    });
    this.#options.onAccepted?.(running);
    this.executor.run(taskAssignment);
  }

  /** Returns the recalled tasks that have not started, and confirms the index once none can start. */
  async #recall(index: number): Promise<void> {
    const permit = this.#permit;
    const { lastStartByMs } = permit;
    await this.executor.recall((assignment) => permit.isRecalled(assignment));
    // Prefetched tasks that were accepted start or are returned by their start deadline.
    for (let leftMs: number; (leftMs = lastStartByMs - machineMs()) > 0;) {
      await new Promise((resolve) => setTimeout(resolve, Math.ceil(leftMs)));
    }
    if (permit !== this.#permit || index <= this.#recalledIndex) return;
    this.#recalledIndex = index;
    this.#sendKeepalive();
  }

  /** Returns the keepalive's sequence number, or undefined without a leader. */
  #sendKeepalive(): number | undefined {
    if (this.#channel === undefined) return undefined;
    const sequence = this.#lease.nextKeepalive();
    const runningTaskIds = this.executor
      .possiblyRunning()
      .filter(
        (assignment) =>
          (assignment.concurrencyKey !== undefined || assignment.keepsSlot === true) &&
          this.#permit.isRecalled(assignment),
      )
      .map(({ taskId }) => taskId);
    this.#channel.sendKeepalive({
      sequence,
      recalledIndex: this.#recalledIndex,
      permit: { permitMs: this.#permit.neededMs, runningTaskIds },
      // An ordered key waits for the keepalive that no longer lists its task.
      ...(runningTaskIds.length === 0 && this.#options.paceRequest?.()),
    });
    return sequence;
  }

  #abortAndHandBackAll(reason: string): void {
    const held = this.executor.assignments();
    if (held.length === 0) return;
    this.#options.logger.warn(
      { tasks: held.length, reason },
      "lease lost: aborting running handlers",
    );
    this.executor.abortAll("lease-lost");
    for (const { taskId, fence } of held) {
      const running = this.#options.table.get(taskId);
      // The leader may still consider them assigned to this worker, so hand them back.
      if (running?.fence === fence) this.#handBack(running, reason);
    }
  }

  /** Needs no lease, because the leader accepts a report if and only if the log has not ended its attempt. */
  #send(reports: readonly TaskReport[]): void {
    // Send progress and logs first. The leader ignores them once the attempt has ended.
    this.#progress.flush();
    this.#logs.flush();
    this.#channel?.sendReports(reports);
  }

  #handBack(running: RunningTask, reason: string): void {
    this.#report(handBackReport(running, reason));
  }

  #report(report: TaskReport): void {
    if (report.outcome?.$case === "handedBack" && this.#options.isUnstarted?.(report) === true)
      report.outcome = { $case: "handedBack", value: UNSTARTED };
    const isReturn = report.outcome?.$case === "handedBack" && report.outcome.value === UNSTARTED;
    if (isReturn) this.#permit.recordReturned(report);
    // A batch is not prefetched, so its slot waits for its reports.
    const isBatched = this.#options.table.get(report.taskId)?.assignment.batch !== undefined;
    const isUrgent = isReturn || isBatched || this.#options.isReportAwaited?.() === true;
    this.#outbox.add(report, !isUrgent && this.executor.hasBacklog);
  }

  #isAssigned({ taskId, fence }: Pick<TaskReport, "taskId" | "fence">): boolean {
    return this.#options.table.get(taskId)?.fence === fence;
  }
}

/** The connection to the current leader. */
export interface LeaderChannel {
  sendKeepalive(keepalive: WorkerKeepalive): void;
  sendReports(reports: readonly TaskReport[]): void;
  sendProgress(progress: readonly TaskProgress[]): void;
  sendLogs(logs: readonly TaskLog[]): void;
}

export interface WorkerAgentOptions extends DefinitionSources, Pick<TimedLeaseOptions, "repeat"> {
  readonly nodeId: string;
  readonly leaseMs: number;
  readonly table: {
    get(taskId: string): RunningTask | undefined;
    ofNode(nodeId: string): Iterable<RunningTask>;
  };
  /** Whether the timeout of a task is reported only once its handler has returned. Default: never. */
  readonly keepsSlot?: (running: RunningTask) => boolean;
  /** The last log index on disk when this process started. Assignments up to it ran in an earlier process. */
  readonly startupIndex: number;
  /** Where and how the handlers run. */
  readonly executor: Omit<
    ExecutorOptions,
    "report" | "mayStart" | "handleRequest" | "progress" | "chunk"
  >;
  readonly mesh: MeshAccess;
  /** Called on each grant with the remaining lease time in milliseconds. */
  readonly onLease?: (remainingMs: number) => void;
  /** Called when the lease is gained or lost, with the number of running attempts. */
  readonly onLeaseChange?: (isHeld: boolean, running: number) => void;
  /** Called before an assignment is passed to the executor. */
  readonly onAccepted?: ((running: RunningTask) => void) | undefined;
  /** Whether a caller is waiting for a report to become durable, so that none may linger. Default: no. */
  readonly isReportAwaited?: (() => boolean) | undefined;
  /** Whether the application has never seen an attempt. It is then handed back without a trace, whatever the reason. */
  readonly isUnstarted?: ((attempt: Pick<TaskReport, "taskId" | "fence">) => boolean) | undefined;
  /** Asks the leader for fewer keepalives. Default: it never does. */
  readonly paceRequest?: () => Pick<WorkerKeepalive, "idle" | "steady"> | undefined;
  /** Calls `stalled()` immediately if the event loop has just stalled. */
  readonly checkForStall: () => void;
  /** Decrypts definitions. Default: they are assumed to be unencrypted. */
  readonly keyring?: Keyring | undefined;
  /** Monotonic, milliseconds. */
  readonly monotonicMs: () => number;
  readonly logger: Pick<TransportLogger, "debug" | "warn">;
}
