// Creates each attempt's span, `process {queue}`, from the log when the attempt ends. There is exactly one per
// fence, even if the attempt's node was killed. A worker that has its own OpenTelemetry creates the span instead.
import { type Link, type Span, SpanKind, SpanStatusCode, TraceFlags } from "@opentelemetry/api";
import type { Finish, Release } from "../../gen/mesh/v1/command.js";
import { AttemptOutcome, type TaskError, type TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { QueueChange, RunningTask } from "../../contract/worker-protocol.js";
import { isEncrypted } from "../../security/encryption/cipher.js";
import {
  messagingAttributes,
  spanAttribute,
  type Tracing,
} from "../../platform/tracing/tracing.js";
import {
  attemptContext,
  formatTraceparent,
  isSampled,
  type TraceCarrier,
} from "../../platform/tracing/trace-context.js";
import { contextOf } from "../../platform/tracing/propagation.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";
import { CallKind, FactType } from "../../gen/mesh/v1/workflow.js";
import { stepNameOf } from "../../contract/workflow/journal.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";

/** The workers that are attached to the leader. */
export interface LeaderWorkers {
  get(id: string): { readonly hello: WorkerHello } | undefined;
}

/** How an attempt ended. */
interface AttemptEnd {
  readonly outcome: string;
  readonly startedAtMs: number;
  readonly endedAtMs: number;
  /** Undefined if it succeeded. */
  readonly error?: TaskError | undefined;
  /** Whether the leader records the span, because the node that ran it may have been lost. */
  readonly isRecordedByLeader: boolean;
}

/** The error of an attempt that the leader ended because too many nodes were lost running the task. */
const NODE_LOST = "NodeLost";

export class AttemptSpans {
  readonly #tracing: Tracing;
  readonly #nodeId: string;
  readonly #tasks: TracedTasks;

  constructor(tracing: Tracing, nodeId: string, tasks: TracedTasks) {
    this.#tracing = tracing;
    this.#nodeId = nodeId;
    this.#tasks = tasks;
  }

  /** Handles a task change from the log. @param workers undefined unless this node leads */
  onChange(change: QueueChange, workers: LeaderWorkers | undefined): void {
    switch (change.kind) {
      case "submitted":
        this.#tasks.track(change.task);
        break;
      case "finished":
        this.#onAttemptEnd(change.running, workers, () => endOfFinish(change.finish));
        if (change.finish.outcome?.$case === "completed") this.#tasks.untrack(change.finish.taskId);
        break;
      case "released":
        if (change.release.unstarted === true) break;
        this.#onAttemptEnd(change.running, workers, () =>
          endOfRelease(change.running, change.release),
        );
        break;
      case "cancelled":
      case "overdue":
        this.#onAttemptEnd(change.running, workers, (running) =>
          endOfInterruption(running, change.kind),
        );
        if (change.kind === "cancelled") this.#tasks.untrack(change.taskId);
        break;
      case "assigned":
      case "retried":
      case "settled":
        break;
    }
  }

  /** Records a step under the span of its attempt. The span of a wait marks only its start. */
  recordStep(step: StepWrite, running: RunningTask | undefined, workers: LeaderWorkers): void {
    const { taskId, fence } = step;
    const task = this.#tasks.get(taskId);
    const attempt = task && attemptContext(task.traceparent, taskId, fence);
    const span = stepSpanOf(step);
    if (task === undefined || attempt === undefined || span === undefined) return;
    const { verb, name, durationMs } = span;
    const isRun = verb === "step";
    const isWorkerTraced = hasOwnSpans(running, workers);
    if (isRun && isWorkerTraced) return;
    const nowMs = Date.now();
    const attributes = {
      [spanAttribute.messageId]: taskId,
      [spanAttribute.fence]: fence,
      [spanAttribute.waitMs]: isRun ? undefined : durationMs,
    };
    const startTime = nowMs - (isRun ? (durationMs ?? 0) : 0);
    // The ID of a worker's own span is unknown here.
    const traceparent = isWorkerTraced ? task.traceparent : formatTraceparent(attempt);
    const parent = contextOf({ ...task, traceparent }, "remote");
    this.#tracing.tracer.startSpan(`${verb} ${name}`, { startTime, attributes }, parent).end(nowMs);
  }

  #onAttemptEnd(
    running: RunningTask | undefined,
    workers: LeaderWorkers | undefined,
    endOf: (running: RunningTask) => AttemptEnd,
  ): void {
    const task = running && this.#tasks.get(running.assignment.taskId);
    if (running === undefined || task === undefined) return;
    const end = endOf(running);
    // A lost worker may never export its span.
    if (!end.isRecordedByLeader && hasOwnSpans(running, workers)) return;
    const ranHere = running.nodeId === this.#nodeId;
    const isLeaderSpan = end.isRecordedByLeader || isExternalWorker(running.nodeId);
    if (isLeaderSpan ? workers !== undefined : ranHere) this.#record(running, task, end);
    task.previousFence = running.fence;
  }

  #record(running: RunningTask, task: TracedTask, end: AttemptEnd): void {
    const { nodeId, fence, assignment } = running;
    const { taskId } = assignment;
    const context = attemptContext(task.traceparent, taskId, fence);
    if (context === undefined) return;
    this.#tracing.setNextSpanId(context.spanId);
    const span = this.#tracing.tracer.startSpan(
      `process ${task.queue}`,
      {
        kind: SpanKind.CONSUMER,
        startTime: end.startedAtMs,
        links: linksOf(task, taskId),
        attributes: {
          ...messagingAttributes("process", task.queue),
          [spanAttribute.messageId]: taskId,
          [spanAttribute.taskType]: task.type,
          [spanAttribute.attempt]: assignment.attempt,
          [spanAttribute.outcome]: end.outcome,
          [spanAttribute.fence]: fence,
          [spanAttribute.nodeId]: nodeId,
        },
      },
      contextOf(task, "remote"),
    );
    if (end.error !== undefined) markFailed(span, end.error, end.endedAtMs);
    span.end(Math.max(end.startedAtMs, end.endedAtMs));
  }
}

function hasOwnSpans(
  running: RunningTask | undefined,
  workers: LeaderWorkers | undefined,
): boolean {
  return running !== undefined && workers?.get(running.nodeId)?.hello.hasOwnSpans === true;
}

/** Links an attempt to the previous one. */
function linksOf({ traceparent, previousFence }: TracedTask, taskId: string): Link[] {
  const previous =
    previousFence === 0 ? undefined : attemptContext(traceparent, taskId, previousFence);
  if (previous === undefined) return [];
  const context = { ...previous, traceFlags: TraceFlags.SAMPLED };
  return [{ context, attributes: { [spanAttribute.link]: "previous attempt" } }];
}

function markFailed(span: Span, { name, message, stack }: TaskError, atMs: number): void {
  span.setAttribute(spanAttribute.errorType, name);
  // An error that is encrypted at rest must not be exported to the trace backend.
  if (isEncrypted(message) || isEncrypted(stack)) {
    span.setStatus({ code: SpanStatusCode.ERROR });
    return;
  }
  span.setStatus({ code: SpanStatusCode.ERROR, message });
  if (stack !== "") span.recordException({ name, message, stack }, atMs);
}

function endOfFinish({ outcome, startedAtMs, finishedAtMs: endedAtMs }: Finish): AttemptEnd {
  const times = { startedAtMs, endedAtMs };
  if (outcome === undefined || outcome.$case === "completed") {
    return { ...times, outcome: "completed", isRecordedByLeader: false };
  }
  const { error, timedOut } = outcome.value;
  const isRecordedByLeader = error?.name === NODE_LOST;
  const outcomeName = isRecordedByLeader ? "lost" : timedOut ? "timed_out" : "failed";
  return {
    ...times,
    outcome: outcomeName,
    error: error ?? errorOf(outcomeName, ""),
    isRecordedByLeader,
  };
}

function endOfRelease({ assignedAtMs }: RunningTask, { reason, cause }: Release): AttemptEnd {
  const isLost = reason === AttemptOutcome.LOST;
  const outcome = isLost ? "lost" : reason === AttemptOutcome.LAPSED ? "lapsed" : "handed_back";
  const times = { startedAtMs: assignedAtMs, endedAtMs: Date.now() };
  if (reason === AttemptOutcome.SUSPENDED)
    return { ...times, outcome: "suspended", isRecordedByLeader: false };
  return { ...times, outcome, error: errorOf(outcome, cause), isRecordedByLeader: isLost };
}

function endOfInterruption(
  { assignedAtMs }: RunningTask,
  outcome: "cancelled" | "overdue",
): AttemptEnd {
  const times = { startedAtMs: assignedAtMs, endedAtMs: Date.now() };
  return { ...times, outcome, error: errorOf(outcome, ""), isRecordedByLeader: false };
}

function errorOf(name: string, message: string): TaskError {
  return { name, message, stack: "" };
}

// Tracks the tasks whose traces are sampled, as this node sees them in the log. An untraced task costs only a
// check of an empty string.

/** Beyond this limit the oldest are evicted, and their later spans are lost. */
const MAX_TASKS = 100_000;

export interface TracedTask extends TraceCarrier {
  readonly type: string;
  readonly queue: string;
  /** The fence of the previous attempt, or 0. */
  previousFence: number;
}

export class TracedTasks {
  readonly #byId = new Map<string, TracedTask>();

  get(id: string): TracedTask | undefined {
    return this.#byId.size === 0 ? undefined : this.#byId.get(id);
  }

  /** Ignores tasks that are not traced. */
  track({ id, traceparent, tracestate, type, queue }: TaskDefinition): void {
    if (!isSampled(traceparent) || this.#byId.has(id)) return;
    this.#byId.set(id, { traceparent, tracestate, type, queue, previousFence: 0 });
    if (this.#byId.size <= MAX_TASKS) return;
    const [oldest] = this.#byId.keys();
    if (oldest !== undefined) this.#byId.delete(oldest);
  }

  untrack(id: string): void {
    if (this.#byId.size > 0) this.#byId.delete(id);
  }
}

interface StepSpan {
  readonly verb: "step" | "sleep" | "wait";
  readonly name: string;
  /** How long the step ran, or the limit of the wait. */
  readonly durationMs: number | undefined;
}

/** Only a completed step and the start of a wait have a span. */
function stepSpanOf(step: StepWrite): StepSpan | undefined {
  if (step.fact === undefined) return undefined;
  const { type, kind, name, durationMs, delayMs } = step.fact;
  if (type === FactType.COMPLETED && (kind === CallKind.STEP || kind === CallKind.UNDO))
    return { verb: "step", name: stepNameOf(step.fact), durationMs };
  if (type !== FactType.STARTED || (kind !== CallKind.SLEEP && kind !== CallKind.EVENT))
    return undefined;
  return { verb: kind === CallKind.SLEEP ? "sleep" : "wait", name, durationMs: delayMs };
}
