// Creates each attempt's span, `process {queue}`, from the log when the attempt ends. There is exactly one per
// fence, even if the attempt's node was killed.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import { type Link, type Span, SpanKind, SpanStatusCode, TraceFlags } from "@opentelemetry/api";
import type { Finish, Release } from "../../gen/mesh/v1/command.js";
import { AttemptOutcome, type TaskError } from "../../gen/mesh/v1/task.js";
import type { QueueChange, RunningTask } from "../../contract/worker-protocol.js";
import { isSealed } from "../../security/encryption/sealed-text.js";
import {
  messagingAttributes,
  spanAttribute,
  type Tracing,
} from "../../platform/tracing/tracing.js";
import { attemptContext, formatTraceparent } from "../../platform/tracing/trace-context.js";
import type { TracedTask, TracedTasks } from "./traced-tasks.js";
import { contextOf } from "../../platform/tracing/propagation.js";
import { StepKind, type StepWrite } from "../../gen/mesh/v1/steps.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";

/** How an attempt ended. */
interface AttemptEnd {
  readonly outcome: string;
  readonly startedAtMs: number;
  readonly endedAtMs: number;
  /** Undefined if it succeeded. */
  readonly error?: TaskError | undefined;
  /** Whether the leader records the span, because the node that ran it may be gone. */
  readonly toldByLeader: boolean;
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

  /** Handles a task change from the log. @param leads whether this node leads */
  changed(change: QueueChange, leads: boolean): void {
    switch (change.kind) {
      case "submitted":
        this.#tasks.learn(change.task);
        break;
      case "finished":
        this.#ended(change.running, leads, () => endOfFinish(change.finish));
        if (change.finish.outcome?.$case === "completed") this.#tasks.forget(change.finish.taskId);
        break;
      case "released":
        if (change.release.unstarted === true) break;
        this.#ended(change.running, leads, () => endOfRelease(change.running, change.release));
        break;
      case "cancelled":
      case "overdue":
        this.#ended(change.running, leads, (running) => endByOrder(running, change.kind));
        if (change.kind === "cancelled") this.#tasks.forget(change.taskId);
        break;
      case "assigned":
      case "retried":
      case "settled":
        break;
    }
  }

  /** Records a step under the span of its attempt. The span of a wait marks only its start. */
  stepStored({ taskId, fence, kind, name, durationMs }: StepWrite): void {
    const task = this.#tasks.get(taskId);
    const attempt = task && attemptContext(task.traceparent, taskId, fence);
    if (task === undefined || attempt === undefined || name.startsWith(RESERVED_STEP_PREFIX))
      return;
    const isRun = kind === StepKind.RUN;
    const verb = isRun ? "step" : kind === StepKind.SLEEP ? "sleep" : "wait";
    const nowMs = Date.now();
    const attributes = {
      [spanAttribute.messageId]: taskId,
      [spanAttribute.fence]: fence,
      [spanAttribute.waitMs]: isRun ? undefined : durationMs,
    };
    const startTime = nowMs - (isRun ? (durationMs ?? 0) : 0);
    const parent = contextOf({ ...task, traceparent: formatTraceparent(attempt) }, "remote");
    this.#tracing.tracer.startSpan(`${verb} ${name}`, { startTime, attributes }, parent).end(nowMs);
  }

  #ended(
    running: RunningTask | undefined,
    leads: boolean,
    endOf: (running: RunningTask) => AttemptEnd,
  ): void {
    const task = running && this.#tasks.get(running.assignment.taskId);
    if (running === undefined || task === undefined) return;
    const end = endOf(running);
    const isOurs = running.nodeId === this.#nodeId;
    const isLeaders = end.toldByLeader || isExternalWorker(running.nodeId);
    if (isLeaders ? leads : isOurs) this.#record(running, task, end);
    task.previousFence = running.fence;
  }

  #record(running: RunningTask, task: TracedTask, end: AttemptEnd): void {
    const { nodeId, fence, assignment } = running;
    const { taskId } = assignment;
    const context = attemptContext(task.traceparent, taskId, fence);
    if (context === undefined) return;
    this.#tracing.chooseId(context.spanId);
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
    if (end.error !== undefined) fail(span, end.error, end.endedAtMs);
    span.end(Math.max(end.startedAtMs, end.endedAtMs));
  }
}

/** Links an attempt to the previous one. */
function linksOf({ traceparent, previousFence }: TracedTask, taskId: string): Link[] {
  const previous =
    previousFence === 0 ? undefined : attemptContext(traceparent, taskId, previousFence);
  if (previous === undefined) return [];
  const context = { ...previous, traceFlags: TraceFlags.SAMPLED };
  return [{ context, attributes: { [spanAttribute.link]: "previous attempt" } }];
}

function fail(span: Span, { name, message, stack }: TaskError, atMs: number): void {
  span.setAttribute(spanAttribute.errorType, name);
  // An error that is encrypted at rest must not be exported to the trace backend.
  if (isSealed(message) || isSealed(stack)) {
    span.setStatus({ code: SpanStatusCode.ERROR });
    return;
  }
  span.setStatus({ code: SpanStatusCode.ERROR, message });
  if (stack !== "") span.recordException({ name, message, stack }, atMs);
}

function endOfFinish({ outcome, startedAtMs, finishedAtMs: endedAtMs }: Finish): AttemptEnd {
  const times = { startedAtMs, endedAtMs };
  if (outcome === undefined || outcome.$case === "completed") {
    return { ...times, outcome: "completed", toldByLeader: false };
  }
  const { error, timedOut } = outcome.value;
  const toldByLeader = error?.name === NODE_LOST;
  const how = toldByLeader ? "lost" : timedOut ? "timed_out" : "failed";
  return { ...times, outcome: how, error: error ?? errorOf(how, ""), toldByLeader };
}

function endOfRelease({ assignedAtMs }: RunningTask, { reason, cause }: Release): AttemptEnd {
  const isLost = reason === AttemptOutcome.LOST;
  const outcome = isLost ? "lost" : reason === AttemptOutcome.LAPSED ? "lapsed" : "handed_back";
  const times = { startedAtMs: assignedAtMs, endedAtMs: Date.now() };
  if (reason === AttemptOutcome.SUSPENDED)
    return { ...times, outcome: "suspended", toldByLeader: false };
  return { ...times, outcome, error: errorOf(outcome, cause), toldByLeader: isLost };
}

function endByOrder({ assignedAtMs }: RunningTask, outcome: "cancelled" | "overdue"): AttemptEnd {
  const times = { startedAtMs: assignedAtMs, endedAtMs: Date.now() };
  return { ...times, outcome, error: errorOf(outcome, ""), toldByLeader: false };
}

function errorOf(name: string, message: string): TaskError {
  return { name, message, stack: "" };
}
