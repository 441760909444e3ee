// Reports, progress and log lines that a worker has yet to deliver to the leader.
import { errorLength } from "../../contract/error-text.js";
import type { TaskReport, TaskProgress, TaskLog } from "../../gen/mesh/v1/worker_service.js";
import { HighChurnMap } from "../../platform/collections/high-churn-map.js";
import type { QueueChange, RunningTask } from "../../contract/worker-protocol.js";
import { PROXY_LIMIT_HINT } from "../../rpc/transport/call-outcome.js";
import { MAX_ATTACH_MESSAGE_BYTES } from "../../rpc/transport/fixed-limits.js";
import type { DecryptionError } from "../../security/encryption/keyring.js";
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import { Waiters } from "../attempts/executor/waiters.js";
import type { LogLine } from "../attempts/log-line.js";
import { failure } from "../attempts/outcome.js";

// ReportOutbox holds reports until the log acknowledges them by ending the attempt. Until then, they are resent
// to each new leader.

/** Each batch of reports costs a log entry, and so a sync on every node. */
const LINGER_MS = 10;
/**
 * Maximum characters of large results that are sent but not yet in the log. Keepalives share the stream, and a
 * worker whose keepalives wait too long reconnects and resends everything.
 */
const MAX_UNACKNOWLEDGED_LENGTH = 1_048_576;
/** Smaller reports bypass the send window, except after a stream reset. */
const LARGE_REPORT_LENGTH = 2_048;
/** A report is undeliverable after this many stream resets in which it was the only large report. */
const MAX_RESETS = 4;

export class ReportOutbox {
  readonly #send: (reports: readonly TaskReport[]) => void;
  readonly #isBlocked: (report: TaskReport) => boolean;
  readonly #reports = new HighChurnMap<string, TaskReport>();
  /** Reports for which `isBlocked` was true, oldest first. */
  #blocked: TaskReport[] = [];
  /** Unsent reports from this event loop iteration. A log replay ends many of them before they are sent. */
  #unsent: TaskReport[] = [];
  /** Reports that wait for capacity in the send window, oldest first. */
  readonly #waitingForWindow = new Set<TaskReport>();
  /** Reports that were sent within the window. */
  readonly #inFlight = new Set<TaskReport>();
  #inFlightLength = 0;
  /** Limits `#inFlightLength`, except that one report may always be sent. */
  #windowLength = MAX_UNACKNOWLEDGED_LENGTH;
  readonly #resets = new WeakMap<TaskReport, number>();
  #lingerTimer: NodeJS.Timeout | undefined;
  #flushImmediate: NodeJS.Immediate | undefined;
  readonly #onEmpty = new Waiters();

  /**
   * @param send sends reports to the leader if one is attached. Otherwise they are resent later.
   * @param isBlocked whether an abort has yet to reach the attempt's handler, or its live output the mesh. If so,
   *   the report waits for `sendUnblocked`.
   */
  constructor(
    send: (reports: readonly TaskReport[]) => void,
    isBlocked: (report: TaskReport) => boolean = () => false,
  ) {
    this.#send = send;
    this.#isBlocked = isBlocked;
  }

  /** Number of unacknowledged reports. */
  get size(): number {
    return this.#reports.size;
  }

  /** All unacknowledged reports, sent or not. */
  all(): readonly TaskReport[] {
    return [...this.#reports.values()];
  }

  /** Whether the task has an unacknowledged report. */
  has(taskId: string): boolean {
    return this.#reports.has(taskId);
  }

  /** Drops reports for attempts that no longer exist, for example after a snapshot restore. */
  retainOnly(isCurrent: (taskId: string, fence: number) => boolean): void {
    for (const { taskId, fence } of this.#reports.values()) {
      if (!isCurrent(taskId, fence)) this.#remove(taskId);
    }
    if (this.#reports.size === 0) this.#onEmpty.wake();
  }

  /**
   * Adds a report. Reports from one event loop iteration are sent together.
   *
   * @param mayLinger no slot is waiting for this report, so it can wait for a larger batch
   */
  add(report: TaskReport, mayLinger = false): void {
    this.#remove(report.taskId);
    this.#reports.set(report.taskId, report);
    this.#unsent.push(report);
    if (mayLinger) this.#lingerTimer ??= setTimeout(() => this.#flushUnsent(), LINGER_MS);
    else this.#flushImmediate ??= setImmediate(() => this.#flushUnsent());
  }

  /** Sends the reports that are no longer blocked. */
  sendUnblocked(): void {
    if (this.#blocked.length === 0) return;
    this.#unsent = [...this.#blocked, ...this.#unsent];
    this.#blocked = [];
    this.#flushImmediate ??= setImmediate(() => this.#flushUnsent());
  }

  #flushUnsent(): void {
    clearTimeout(this.#lingerTimer);
    clearImmediate(this.#flushImmediate);
    this.#lingerTimer = undefined;
    this.#flushImmediate = undefined;
    const unsent = this.#unsent.filter((report) => this.#reports.get(report.taskId) === report);
    this.#unsent = [];
    this.#sendWithinLimit(unsent);
  }

  #sendWithinLimit(reports: readonly TaskReport[]): void {
    const sent: TaskReport[] = [];
    const isWindowOpen = this.#windowLength === MAX_UNACKNOWLEDGED_LENGTH;
    // Hand-backs stay in order, because the leader reassigns their tasks in the order in which they arrive.
    let isHandBackWaiting = this.#blocked.some(isHandBack);
    for (const report of reports) {
      if (this.#isBlocked(report) || (isHandBackWaiting && isHandBack(report))) {
        this.#blocked.push(report);
        isHandBackWaiting ||= isHandBack(report);
      } else if (isWindowOpen && lengthOf(report) < LARGE_REPORT_LENGTH) sent.push(report);
      else if (!this.#inFlight.has(report)) this.#waitingForWindow.add(report);
    }
    for (const report of this.#waitingForWindow) {
      const length = this.#inFlightLength + lengthOf(report);
      if (this.#inFlight.size > 0 && length > this.#windowLength) break;
      this.#waitingForWindow.delete(report);
      this.#inFlight.add(report);
      this.#inFlightLength = length;
      sent.push(report);
    }
    if (sent.length > 0) this.#send(sent);
  }

  #remove(taskId: string): void {
    const report = this.#reports.get(taskId);
    if (report === undefined) return;
    this.#reports.delete(taskId);
    this.#waitingForWindow.delete(report);
    if (!this.#inFlight.delete(report)) return;
    this.#inFlightLength -= lengthOf(report);
    this.#windowLength = Math.min(MAX_UNACKNOWLEDGED_LENGTH, this.#windowLength + lengthOf(report));
    if (this.#waitingForWindow.size > 0)
      this.#flushImmediate ??= setImmediate(() => this.#flushUnsent());
  }

  /**
   * Handles a stream reset, perhaps by a proxy that limits the stream's size. The next stream starts with one
   * report at a time. A report that can never get through is replaced by a failure.
   */
  streamReset(address: string): void {
    this.#windowLength = 0;
    const [report] = this.#inFlight;
    if (report === undefined || this.#inFlight.size > 1) return;
    if (lengthOf(report) < LARGE_REPORT_LENGTH) return;
    const resets = (this.#resets.get(report) ?? 0) + 1;
    this.#resets.set(report, resets);
    if (resets >= MAX_RESETS) this.add(undeliverableReport(report, address));
  }

  /** Resends all reports to a newly attached leader, which may have none of them. */
  resend(): void {
    this.#blocked = [];
    this.#waitingForWindow.clear();
    this.#inFlight.clear();
    this.#inFlightLength = 0;
    this.#sendWithinLimit(this.all());
  }

  /** Removes the report of an attempt that the log has ended, for whatever reason. */
  acknowledge(change: QueueChange): void {
    const running = "running" in change ? change.running : undefined;
    if (running === undefined || change.kind === "assigned") return;
    const { taskId } = running.assignment;
    if (this.#reports.get(taskId)?.fence === running.fence) this.#remove(taskId);
    if (this.#reports.size === 0) this.#onEmpty.wake();
  }

  /** Resolves when every report is acknowledged, or after `timeoutMs`. */
  async waitUntilAcknowledged(timeoutMs: number): Promise<void> {
    if (this.#reports.size > 0) await this.#onEmpty.wait(timeoutMs);
  }
}

// Reports are split to fit the leader's message limit. A result can be a megabyte, and a reconnecting worker
// may have many to send.

/** Allowance for a report's other fields and for the enclosing message. */
const OVERHEAD_BYTES = 256;
/** Maximum UTF-8 bytes per UTF-16 code unit. */
const BYTES_PER_UNIT = 3;

/** Splits reports, in order, into parts that each fit one message. */
export function* reportMessages(
  reports: readonly TaskReport[],
  maxBytes = MAX_ATTACH_MESSAGE_BYTES,
): Generator<readonly TaskReport[]> {
  let part: TaskReport[] = [];
  let bytes = OVERHEAD_BYTES;
  for (const report of reports) {
    const reportBytes = OVERHEAD_BYTES + BYTES_PER_UNIT * lengthOf(report);
    if (part.length > 0 && bytes + reportBytes > maxBytes) {
      yield part;
      part = [];
      bytes = OVERHEAD_BYTES;
    }
    part.push(report);
    bytes += reportBytes;
  }
  if (part.length > 0) yield part;
}

export function isHandBack({ outcome }: TaskReport): boolean {
  return outcome?.$case === "handedBack";
}

function lengthOf({ taskId, outcome }: TaskReport): number {
  switch (outcome?.$case) {
    case undefined:
    case "batchFailed":
      return taskId.length;
    case "result":
    case "handedBack":
    case "lost":
      return taskId.length + outcome.value.length;
    case "suspended":
      return taskId.length + [...outcome.value.sleeps, ...outcome.value.events].join().length;
    case "failure":
      return taskId.length + errorLength(outcome.value.error);
  }
}

/** The failure is retryable, because the limit may be raised or another worker may run the task. */
function undeliverableReport(report: TaskReport, address: string): TaskReport {
  const { outcome } = report;
  const bytes = outcome?.$case === "result" ? Buffer.byteLength(outcome.value) : lengthOf(report);
  const message = `the result (${bytes} bytes) cannot be sent: the stream to ${address} was reset ${MAX_RESETS} times; ${PROXY_LIMIT_HINT}`;
  return {
    ...report,
    outcome: { $case: "failure", value: failure("ProxyLimitError", message, true) },
  };
}

function unstartedReport(running: RunningTask, outcome: TaskReport["outcome"]): TaskReport {
  const { assignment, fence, assignedAtMs: atMs } = running;
  return { taskId: assignment.taskId, fence, startedAtMs: atMs, finishedAtMs: atMs, outcome };
}

export function handBackReport(running: RunningTask, reason: string): TaskReport {
  return unstartedReport(running, { $case: "handedBack", value: reason });
}

// The report for an attempt whose input this node cannot decrypt. It is an ordinary retryable failure, because
// another node may have the key. A task that becomes dead this way can be retried.

export function decryptionFailureReport(running: RunningTask, error: DecryptionError): TaskReport {
  const value = failure(error.name, error.message, true);
  return unstartedReport(running, { $case: "failure", value });
}

// ProgressOutbox batches the latest progress of running tasks. Progress goes stale quickly, so it is dropped if
// no leader is attached.

/** Progress reported within this time is sent together. */
const PROGRESS_BATCH_MS = 100;
/** With values of the maximum size, a message stays below 1 MiB. */
const PROGRESS_BATCH_TASKS = 100;

export class ProgressOutbox {
  readonly #send: (progress: readonly TaskProgress[]) => void;
  /** By task. Bounded by the number of slots, because only running tasks report. */
  readonly #latest = new Map<string, TaskProgress>();
  #timer: NodeJS.Timeout | undefined;

  /** @param send sends progress to the leader, if one is attached */
  constructor(send: (progress: readonly TaskProgress[]) => void) {
    this.#send = send;
  }

  /** Keeps the newest progress of a task until the next batch. */
  add(progress: TaskProgress): void {
    this.#latest.set(progress.taskId, progress);
    this.#timer ??= setTimeout(() => this.flush(), PROGRESS_BATCH_MS);
  }

  /** Sends pending progress. Call it before the report that ends the attempt. */
  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#latest.size === 0) return;
    const latest = [...this.#latest.values()];
    this.#latest.clear();
    for (let from = 0; from < latest.length; from += PROGRESS_BATCH_TASKS) {
      this.#send(latest.slice(from, from + PROGRESS_BATCH_TASKS));
    }
  }

  /** Drops pending progress. */
  stop(): void {
    clearTimeout(this.#timer);
    this.#latest.clear();
  }
}

// LogOutbox batches handler log lines. While no leader is attached, it buffers them up to a limit and drops the
// rest.

/** Lines written within this time are sent together. */
const LOG_BATCH_MS = 250;
/** Maximum buffered characters, which also limits one message. */
const MAX_WAITING_LENGTH = 524_288;
/** Size added to each line's text. */
const LINE_OVERHEAD = 64;

export class LogOutbox {
  readonly #send: (logs: readonly TaskLog[]) => boolean;
  /** By task and fence. */
  readonly #logs = new Map<string, TaskLog>();
  #waitingLength = 0;
  #timer: NodeJS.Timeout | undefined;

  /** @param send sends lines to the leader, or returns false if none is attached */
  constructor(send: (logs: readonly TaskLog[]) => boolean) {
    this.#send = send;
  }

  /** Buffers a line until the next batch, or drops it if the buffer is full. */
  add({ taskId, fence, attempt }: TaskAssignment, line: LogLine): void {
    const { atMs, level, message, fieldsJson: fields } = line;
    const length = message.length + fields.length + LINE_OVERHEAD;
    if (this.#waitingLength + length > MAX_WAITING_LENGTH) return;
    this.#waitingLength += length;
    const key = `${taskId} ${fence}`;
    const log = this.#logs.get(key) ?? { taskId, fence, lines: [] };
    log.lines.push({ atMs, attempt, level, message, fields });
    this.#logs.set(key, log);
    this.#timer ??= setTimeout(() => this.flush(), LOG_BATCH_MS);
  }

  /** Sends buffered lines. Call it before the report that ends the attempt. */
  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#logs.size === 0 || !this.#send([...this.#logs.values()])) return;
    this.#logs.clear();
    this.#waitingLength = 0;
  }

  /** Drops buffered lines. */
  stop(): void {
    clearTimeout(this.#timer);
    this.#logs.clear();
  }
}
