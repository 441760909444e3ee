// Relays one external worker's stream. Log changes go to the worker, and its messages go to the leader. The
// relay holds no state beyond the log: it stops reading if the leader is slow, and after a leader change the
// worker resends whatever the log has not acknowledged. The leader treats it like any other worker. The lease
// is between the leader and the worker only, because the worker measures it from its request, regardless of any
// delay here.
import { QueueError } from "../../contract/errors.js";
import { approximateTaskBytes } from "../../contract/input/request-limits.js";
import type { WorkerConnection, WorkerRelay } from "../api/workers/external-worker-service.js";
import {
  type FromWorker,
  type QueueChange,
  type RunningTask,
  isPrefetched,
  UNSTARTED,
} from "../../contract/worker-protocol.js";
import {
  type AttemptEnding,
  AttemptEndingCause,
  type ExternalWorkerHello,
  type WorkerWelcome,
} from "../../gen/mesh/v1/external_worker_service.js";
import type {
  LeaseGrant,
  TaskLog,
  TaskProgress,
  WorkerHello,
} from "../../gen/mesh/v1/worker_service.js";
import type { AssignmentTable } from "../../queue/state/assignment-table.js";
import {
  ReportOutbox,
  decryptionFailureReport,
  handBackReport,
} from "../../worker/agent/outboxes.js";
import {
  clampPercent,
  ignoredProgressWarning,
  progressProblem,
} from "../../worker/attempts/progress.js";
import type { LeaderLink, LinkChannel, LinkedAgent } from "./leader-link.js";
import { Deliveries, type DeliveriesOptions } from "./deliveries.js";
import { LineLimiter, sanitizeReport } from "./report-limits.js";

export type AttemptChange = Extract<QueueChange, { readonly running: RunningTask | undefined }>;

const CAUSES: Readonly<Record<Exclude<AttemptChange["kind"], "assigned">, AttemptEndingCause>> = {
  finished: AttemptEndingCause.REPORTED,
  released: AttemptEndingCause.RELEASED,
  cancelled: AttemptEndingCause.CANCELLED,
  overdue: AttemptEndingCause.OVERDUE,
};
/** A silent stream is closed after this long. The worker may be frozen, or may have exited behind a proxy. */
const MAX_SILENCE_MS = 30_000;
/** A message of at least this size is announced first, so that a worker on a slow link waits for it. */
const ANNOUNCE_THRESHOLD_BYTES = 32_768;

export interface ExternalWorkerOptions extends Omit<
  DeliveriesOptions,
  "isSending" | "send" | "reject" | "handBack"
> {
  readonly id: string;
  readonly hello: ExternalWorkerHello;
  readonly connection: WorkerConnection;
  readonly table: Pick<AssignmentTable, "get" | "ofNode">;
  /** Newest entry that the table knows. */
  readonly appliedIndex: () => number;
  readonly link: (agent: LinkedAgent, hello: () => WorkerHello) => WorkerLink;
  /** Converts the worker's hello for the leader. */
  readonly toLeaderHello: (hello: ExternalWorkerHello) => WorkerHello;
  readonly welcome: () => WorkerWelcome;
  readonly onClose: () => void;
}

/** The link to the current leader. */
export type WorkerLink = Pick<LeaderLink, "follow" | "resendHello" | "stop">;

export class ExternalWorker implements WorkerRelay, LinkedAgent {
  readonly attachment: number;
  readonly #options: Omit<ExternalWorkerOptions, "hello">;
  readonly #seenIndex: number;
  readonly #deliveries: Deliveries;
  readonly #lineLimiter = new LineLimiter();
  /** Attempts that were not sent, because this node could not decrypt them or deliver them in time. */
  readonly #unsentReports = new ReportOutbox((reports) => this.#channel?.sendReports(reports));
  readonly #link: WorkerLink;
  /** Fences, by task, of the attempts that the worker was sent or holds from an earlier stream. */
  readonly #heldFences: Map<string, number>;
  readonly #silenceTimer: NodeJS.Timeout;
  #hello: ExternalWorkerHello;
  /**
   * Attempt endings that are not sent yet. Bounded by the worker's slots, because new attempts wait behind
   * them.
   */
  #endings: AttemptEnding[] = [];
  /** Index of the newest entry that changed one of the worker's attempts. */
  #changedIndex = 0;
  #channel: LinkChannel | undefined;
  /** The newest lease that arrived while a write was pending. */
  #pendingLease: LeaseGrant | undefined;
  #isCaughtUp = false;
  #isWelcomed = false;

  constructor({ hello, ...options }: ExternalWorkerOptions) {
    this.#options = options;
    const { connection } = options;
    this.attachment = hello.attachment;
    this.#seenIndex = hello.seenIndex;
    this.#hello = { ...hello, held: [] };
    this.#heldFences = new Map(hello.held.map(({ taskId, fence }) => [taskId, fence]));
    this.#silenceTimer = setTimeout(() => this.close(silenceError()), MAX_SILENCE_MS);
    this.#deliveries = new Deliveries({
      ...options,
      isSending: () => connection.isSending,
      send: (message) => {
        const { tasks } = message;
        // The new tasks may include another attempt of a task that has just ended.
        this.#sendEndings();
        for (const { taskId, fence } of tasks) this.#heldFences.set(taskId, fence);
        const bytes = tasks.reduce((sum, task) => sum + approximateTaskBytes(task), 0);
        if (bytes >= ANNOUNCE_THRESHOLD_BYTES)
          connection.send({ $case: "incomingBytes", value: bytes });
        connection.send({ $case: "assignments", value: message });
      },
      reject: (runningAttempt, reason) =>
        this.#unsentReports.add(decryptionFailureReport(runningAttempt, reason)),
      handBack: (runningAttempt) =>
        this.#unsentReports.add(handBackReport(runningAttempt, UNSTARTED)),
    });
    this.#link = options.link(this, () => options.toLeaderHello(this.#hello));
  }

  /** Identifies its stream, which other workers may share. */
  get stream(): object {
    return this.#options.connection.sharedStream ?? this;
  }

  /** Without a leader, the worker is welcomed once there is one. */
  repeatWelcome(): void {
    if (this.#channel !== undefined) this.#sendWelcome();
  }

  /** The queues that it serves. Empty means all. */
  get queues(): readonly string[] {
    return this.#hello.queues;
  }

  /** Closes the stream, for example because another has replaced it. */
  close(reason: QueueError): void {
    this.#options.connection.close(reason);
  }

  /**
   * Starts serving the worker if the tables, as of `index`, are not older than what it has seen. Older tables
   * would make it rerun finished attempts. It is welcomed once there is a leader.
   */
  startIfCaughtUp(index: number): boolean {
    if (index < this.#seenIndex) return false;
    this.#isCaughtUp = true;
    this.#link.follow();
    return true;
  }

  /** Reconciles the worker's attempts with the whole table, for example after a snapshot is restored. */
  reconcile(index: number): void {
    if (!this.#isWelcomed) return;
    for (const [taskId, fence] of this.#heldFences) {
      if (this.#runningAttempt(taskId, fence) === undefined) {
        this.#queueEnding(taskId, fence, AttemptEndingCause.UNSPECIFIED);
      }
    }
    this.#deliveries.clear();
    this.#unsentReports.retainOnly(() => false);
    for (const runningAttempt of this.#options.table.ofNode(this.#options.id)) {
      if (!this.#heldFences.has(runningAttempt.assignment.taskId)) this.#deliver(runningAttempt);
    }
    this.flush(index);
  }

  /** The log has assigned or ended one of the worker's attempts. Call `flush` afterwards. */
  onChange(change: AttemptChange, runningAttempt: RunningTask): void {
    if (!this.#isWelcomed) return;
    if (change.kind === "assigned") {
      this.#deliver(runningAttempt);
      return;
    }
    if (this.#deliveries.drop(runningAttempt)) return;
    if (this.#unsentReports.has(runningAttempt.assignment.taskId)) {
      this.#unsentReports.acknowledge(change);
      return;
    }
    this.#queueEnding(runningAttempt.assignment.taskId, runningAttempt.fence, CAUSES[change.kind]);
  }

  /**
   * Sends the changes up to the entry at `index`. While a write is pending they are batched with later ones,
   * because a message per entry would delay leases.
   */
  flush(index: number): void {
    this.#changedIndex = index;
    this.#sendChanges();
  }

  /** Call when the leader may have changed. */
  follow(): void {
    if (this.#isCaughtUp) this.#link.follow();
  }

  onMessage(message: FromWorker): void {
    this.#silenceTimer.refresh();
    if (message.$case === "hello") {
      this.#hello = { ...message.value, held: [] };
      this.#link.resendHello();
      return;
    }
    const channel = this.#channel;
    // Dropped without a leader. The next welcome makes the worker resend whatever must not be lost.
    if (channel === undefined) return;
    switch (message.$case) {
      case "keepalive":
        channel.sendKeepalive(message.value);
        break;
      case "reports": {
        const ownReports = message.value.reports.filter((one) => this.#isOwnAttempt(one));
        if (ownReports.length > 0) channel.sendReports(ownReports.map(sanitizeReport));
        break;
      }
      case "progress":
        this.#forwardProgress(channel, message.value.tasks);
        break;
      case "logs":
        this.#forwardLogs(channel, message.value.tasks);
        break;
    }
    if (channel.isFull) this.#options.connection.pause();
  }

  onWritten(): void {
    const lease = this.#pendingLease;
    this.#pendingLease = undefined;
    if (lease !== undefined) this.leaseGranted(lease);
    this.#sendChanges();
  }

  onStreamEnd(): void {
    clearTimeout(this.#silenceTimer);
    this.#link.stop();
    this.#deliveries.stop();
    this.#options.onClose();
  }

  /**
   * Attached to a leader. The welcome makes the worker resend whatever the log has not acknowledged, which an
   * earlier leader may have missed.
   */
  attached(channel: LinkChannel): void {
    this.#channel = channel;
    const { connection, appliedIndex } = this.#options;
    this.#sendWelcome();
    connection.resume();
    this.#unsentReports.resend();
    if (this.#isWelcomed) return;
    this.#isWelcomed = true;
    this.reconcile(appliedIndex());
  }

  onDrain(): void {
    this.#options.connection.resume();
  }

  detached(channel: LinkChannel): void {
    if (this.#channel !== channel) return;
    this.#channel = undefined;
    this.#options.connection.resume();
  }

  /** While a write is pending, only the newest lease is kept, and it is sent before anything else. */
  leaseGranted(lease: LeaseGrant): void {
    const { connection } = this.#options;
    if (connection.isSending) this.#pendingLease = lease;
    else connection.send({ $case: "lease", value: lease });
  }

  #sendWelcome(): void {
    const { connection, welcome } = this.#options;
    const shared = connection.sharedStream === undefined ? undefined : true;
    connection.send({ $case: "welcome", value: { ...welcome(), shared } });
  }

  #sendChanges(): void {
    if (this.#options.connection.isSending) return;
    this.#deliveries.flush();
    this.#sendEndings();
  }

  #sendEndings(): void {
    const attempts = this.#endings;
    if (attempts.length === 0) return;
    this.#endings = [];
    const value = { index: this.#changedIndex, attempts };
    this.#options.connection.send({ $case: "endings", value });
  }

  #forwardProgress(channel: LinkChannel, updates: readonly TaskProgress[]): void {
    const valid: TaskProgress[] = [];
    for (const update of updates.filter((one) => this.#isOwnAttempt(one))) {
      const { taskId, fence, percent, data } = update;
      const problem = progressProblem(percent, data);
      if (problem === undefined) {
        valid.push({ ...update, percent: clampPercent(percent) });
      } else {
        const message = ignoredProgressWarning(problem);
        const line = { atMs: Date.now(), attempt: 0, level: "warn", message, fields: "" };
        this.#forwardLogs(channel, [{ taskId, fence, lines: [line] }]);
      }
    }
    if (valid.length > 0) channel.sendProgress(valid);
  }

  #forwardLogs(channel: LinkChannel, logs: readonly TaskLog[]): void {
    const allowed = logs.flatMap((log) => {
      const runningAttempt = this.#runningAttempt(log.taskId, log.fence);
      return runningAttempt === undefined
        ? []
        : this.#lineLimiter.filter(log, runningAttempt.assignment.attempt);
    });
    if (allowed.length > 0) channel.sendLogs(allowed);
  }

  #deliver(runningAttempt: RunningTask): void {
    if (!this.#options.connection.canServe(runningAttempt.assignment.queue)) return;
    // A prefetched task must not overtake tasks that are being handed back to the queue.
    if (isPrefetched(runningAttempt) && this.#unsentReports.size > 0)
      this.#unsentReports.add(handBackReport(runningAttempt, UNSTARTED));
    else this.#deliveries.add(runningAttempt);
  }

  #isOwnAttempt({ taskId, fence }: { readonly taskId: string; readonly fence: number }): boolean {
    return this.#runningAttempt(taskId, fence) !== undefined;
  }

  /** The attempt, if it belongs to this worker and is still running. */
  #runningAttempt(taskId: string, fence: number): RunningTask | undefined {
    const runningAttempt = this.#options.table.get(taskId);
    const { id, connection } = this.#options;
    if (runningAttempt?.nodeId !== id || runningAttempt.fence !== fence) return undefined;
    return connection.canServe(runningAttempt.assignment.queue) ? runningAttempt : undefined;
  }

  #queueEnding(taskId: string, fence: number, cause: AttemptEndingCause): void {
    if (this.#heldFences.get(taskId) === fence) this.#heldFences.delete(taskId);
    this.#lineLimiter.release(taskId);
    this.#endings.push({ taskId, fence, cause });
  }
}

function silenceError(): QueueError {
  const message = `the worker has been silent for ${MAX_SILENCE_MS / 1_000} s`;
  return new QueueError("no_leader", message, { retryAfterMs: 0 });
}
