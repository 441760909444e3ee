// Relays one external worker's stream. Log changes go down to the worker, and its messages go up to the leader.
// The relay holds no state beyond the log: it stops reading if the leader is slow, and after a leader change
// the worker resends whatever the log has not acknowledged. The leader treats it like any other worker. The
// lease is between those two only, because the worker measures it from its request, regardless of any delay
// here.
import { QueueError } from "../../contract/errors.js";
import { bulkBytes } from "../../contract/input/request-limits.js";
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
import { ReportOutbox, unopenedReport, handBackReport } from "../../worker/agent/outboxes.js";
import { clampedPercent, ignoredProgress, progressFault } from "../../worker/attempts/progress.js";
import type { LeaderLink, LinkChannel, LinkedAgent } from "./leader-link.js";
import { Deliveries, type DeliveriesOptions } from "./deliveries.js";
import { LineGate, boundedReport } from "./worker-words.js";

export type EndingChange = Extract<QueueChange, { readonly running: RunningTask | undefined }>;

const CAUSES: Readonly<Record<Exclude<EndingChange["kind"], "assigned">, AttemptEndingCause>> = {
  finished: AttemptEndingCause.REPORTED,
  released: AttemptEndingCause.RELEASED,
  cancelled: AttemptEndingCause.CANCELLED,
  overdue: AttemptEndingCause.OVERDUE,
};
/** A silent stream is closed after this long. The worker may be frozen, or gone behind a proxy. */
const MAX_SILENCE_MS = 30_000;
/** A message of this size is announced, so that a worker on a slow link waits for it. */
const ANNOUNCED_BYTES = 32_768;

export interface ExternalWorkerOptions extends Omit<
  DeliveriesOptions,
  "mustWait" | "send" | "refuse" | "giveBack"
> {
  readonly id: string;
  readonly hello: ExternalWorkerHello;
  readonly connection: WorkerConnection;
  readonly table: Pick<AssignmentTable, "get" | "ofNode">;
  /** Newest entry that the table knows. */
  readonly appliedIndex: () => number;
  readonly link: (agent: LinkedAgent, hello: () => WorkerHello) => WorkerLink;
  /** Converts the worker's hello for the leader. */
  readonly describe: (hello: ExternalWorkerHello) => WorkerHello;
  readonly welcome: () => WorkerWelcome;
  readonly onEnded: () => void;
}

/** The link to the current leader. */
export type WorkerLink = Pick<LeaderLink, "follow" | "helloChanged" | "stop">;

export class ExternalWorker implements WorkerRelay, LinkedAgent {
  readonly attachment: number;
  readonly #options: Omit<ExternalWorkerOptions, "hello">;
  readonly #seenIndex: number;
  readonly #deliveries: Deliveries;
  readonly #lines = new LineGate();
  /** Attempts that were not sent, because this node could not decrypt them or deliver them in time. */
  readonly #refused = new ReportOutbox((reports) => this.#channel?.reports(reports));
  readonly #link: WorkerLink;
  /** Fences, by task, of the attempts that the worker was sent or holds from an earlier stream. */
  readonly #held: Map<string, number>;
  readonly #silence: NodeJS.Timeout;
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
  #lateLease: LeaseGrant | undefined;
  #isCaughtUp = false;
  #isWelcomed = false;

  constructor({ hello, ...options }: ExternalWorkerOptions) {
    this.#options = options;
    const { connection } = options;
    this.attachment = hello.attachment;
    this.#seenIndex = hello.seenIndex;
    this.#hello = { ...hello, held: [] };
    this.#held = new Map(hello.held.map(({ taskId, fence }) => [taskId, fence]));
    this.#silence = setTimeout(() => this.close(silent()), MAX_SILENCE_MS);
    this.#deliveries = new Deliveries({
      ...options,
      mustWait: () => connection.isSending,
      send: (tasks) => {
        // The new tasks may include another attempt of a task that has just ended.
        this.#sendEndings();
        for (const { taskId, fence } of tasks) this.#held.set(taskId, fence);
        const bytes = tasks.reduce((sum, task) => sum + bulkBytes(task), 0);
        if (bytes >= ANNOUNCED_BYTES) connection.send({ $case: "incomingBytes", value: bytes });
        connection.send({ $case: "assignments", value: { tasks } });
      },
      refuse: (running, reason) => this.#refused.add(unopenedReport(running, reason)),
      giveBack: (running) => this.#refused.add(handBackReport(running, UNSTARTED)),
    });
    this.#link = options.link(this, () => options.describe(this.#hello));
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
  caughtUp(index: number): boolean {
    if (index < this.#seenIndex) return false;
    this.#isCaughtUp = true;
    this.#link.follow();
    return true;
  }

  /** Reconciles the worker's attempts with the whole table, for example after a snapshot is restored. */
  reconcile(index: number): void {
    if (!this.#isWelcomed) return;
    for (const [taskId, fence] of this.#held) {
      if (this.#running(taskId, fence) === undefined) {
        this.#ended(taskId, fence, AttemptEndingCause.UNSPECIFIED);
      }
    }
    this.#deliveries.clear();
    this.#refused.keepOnly(() => false);
    for (const running of this.#options.table.ofNode(this.#options.id)) {
      if (!this.#held.has(running.assignment.taskId)) this.#deliver(running);
    }
    this.flush(index);
  }

  /** The log has assigned or ended one of the worker's attempts. Call `flush` afterwards. */
  changed(change: EndingChange, running: RunningTask): void {
    if (!this.#isWelcomed) return;
    if (change.kind === "assigned") {
      this.#deliver(running);
      return;
    }
    if (this.#deliveries.drop(running)) return;
    if (this.#refused.has(running.assignment.taskId)) {
      this.#refused.acknowledge(change);
      return;
    }
    this.#ended(running.assignment.taskId, running.fence, CAUSES[change.kind]);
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

  received(message: FromWorker): void {
    this.#silence.refresh();
    if (message.$case === "hello") {
      this.#hello = { ...message.value, held: [] };
      this.#link.helloChanged();
      return;
    }
    const channel = this.#channel;
    // Dropped without a leader. The next welcome makes the worker resend whatever must not be lost.
    if (channel === undefined) return;
    switch (message.$case) {
      case "keepalive":
        channel.keepalive(message.value);
        break;
      case "reports": {
        const ours = message.value.reports.filter((one) => this.#isOurs(one));
        if (ours.length > 0) channel.reports(ours.map(boundedReport));
        break;
      }
      case "progress":
        this.#progress(channel, message.value.tasks);
        break;
      case "logs":
        this.#logs(channel, message.value.tasks);
        break;
    }
    if (channel.isFull) this.#options.connection.pause();
  }

  written(): void {
    const lease = this.#lateLease;
    this.#lateLease = undefined;
    if (lease !== undefined) this.leaseGranted(lease);
    this.#sendChanges();
  }

  ended(): void {
    clearTimeout(this.#silence);
    this.#link.stop();
    this.#deliveries.stop();
    this.#options.onEnded();
  }

  /**
   * Attached to a leader. The welcome makes the worker resend whatever the log has not acknowledged, which an
   * earlier leader may have missed.
   */
  attached(channel: LinkChannel): void {
    this.#channel = channel;
    const { connection, welcome, appliedIndex } = this.#options;
    connection.send({ $case: "welcome", value: welcome() });
    connection.resume();
    this.#refused.resend();
    if (this.#isWelcomed) return;
    this.#isWelcomed = true;
    this.reconcile(appliedIndex());
  }

  leaderReads(): void {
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
    if (connection.isSending) this.#lateLease = lease;
    else connection.send({ $case: "lease", value: lease });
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

  #progress(channel: LinkChannel, all: readonly TaskProgress[]): void {
    const valid: TaskProgress[] = [];
    for (const one of all.filter((progress) => this.#isOurs(progress))) {
      const { taskId, fence, percent, data } = one;
      const fault = progressFault(percent, data);
      if (fault === undefined) {
        valid.push({ ...one, percent: clampedPercent(percent) });
      } else {
        const message = ignoredProgress(fault);
        const line = { atMs: Date.now(), attempt: 0, level: "warn", message, fields: "" };
        this.#logs(channel, [{ taskId, fence, lines: [line] }]);
      }
    }
    if (valid.length > 0) channel.progress(valid);
  }

  #logs(channel: LinkChannel, logs: readonly TaskLog[]): void {
    const told = logs.flatMap((log) => {
      const running = this.#running(log.taskId, log.fence);
      return running === undefined ? [] : this.#lines.pass(log, running.assignment.attempt);
    });
    if (told.length > 0) channel.logs(told);
  }

  #deliver(running: RunningTask): void {
    if (!this.#options.connection.reaches(running.assignment.queue)) return;
    // A prefetched task must not overtake tasks that are being handed back to the queue.
    if (isPrefetched(running) && this.#refused.size > 0)
      this.#refused.add(handBackReport(running, UNSTARTED));
    else this.#deliveries.add(running);
  }

  #isOurs({ taskId, fence }: { readonly taskId: string; readonly fence: number }): boolean {
    return this.#running(taskId, fence) !== undefined;
  }

  /** The attempt, if it belongs to this worker and is still running. */
  #running(taskId: string, fence: number): RunningTask | undefined {
    const running = this.#options.table.get(taskId);
    const { id, connection } = this.#options;
    if (running?.nodeId !== id || running.fence !== fence) return undefined;
    return connection.reaches(running.assignment.queue) ? running : undefined;
  }

  #ended(taskId: string, fence: number, cause: AttemptEndingCause): void {
    if (this.#held.get(taskId) === fence) this.#held.delete(taskId);
    this.#lines.ended(taskId);
    this.#endings.push({ taskId, fence, cause });
  }
}

function silent(): QueueError {
  const message = `the worker has been silent for ${MAX_SILENCE_MS / 1_000} s`;
  return new QueueError("no_leader", message, { retryAfterMs: 0 });
}
