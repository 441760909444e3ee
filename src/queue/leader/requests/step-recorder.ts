// Commits facts, marks and events. Only Redis knows a task's earlier steps, so a write is normally acknowledged when
// Redis has applied its entry and returned a verdict. If the leader has seen every step of a task, it can check
// the limits itself and acknowledges at the commit.
import { attemptFinishedError, QueueError, taskNotFound } from "../../../contract/errors.js";
import { ITEM_CREDIT_BYTES, STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { isUlid } from "../../../contract/input/identifiers.js";
import type { RunningTask } from "../../../contract/worker-protocol.js";
import {
  type SendEventRequest,
  type SendEventResponse,
  StepKind,
  type StepWrite,
} from "../../../gen/mesh/v1/steps.js";
import type { RecordStepsRequest } from "../../../gen/mesh/v1/task_service.js";
import type { StepVerdict } from "../../redis/apply/apply-outcome.js";
import { CallKind, Fact, FactType } from "../../../gen/mesh/v1/workflow.js";
import { checkEvent, checkEventId, checkStep, isQueueable } from "../../task/step-rules.js";
import type { Admission } from "./admission.js";
import type { Reserve } from "./reserve.js";
import type { EntryProposer, ProposedEntry } from "../scheduler/entry-proposer.js";
import type { FlowController } from "./flow-controller.js";
import type { LeaderParts } from "../leader-parts.js";
import { stepLength } from "../scheduler/outgoing-commands.js";
import type { RedisProgress } from "../redis-pipeline/redis-progress.js";
import type { Verdicts } from "../redis-pipeline/verdicts.js";

/** An upper bound on the size of an encrypted value: base64 expansion plus a header. */
const ENCRYPTION_GROWTH = 2;
const ENCRYPTION_HEADER_BYTES = 512;
const RETRY = { retryAfterMs: 200 };
const TASK_ID_LENGTH = 26;

const OUTCOMES = [FactType.COMPLETED, FactType.FAILED, FactType.TIMED_OUT];

const BUDGETS = {
  user: { steps: STEP_LIMITS.steps, stepBytes: STEP_LIMITS.stepBytes },
  reserved: { steps: STEP_LIMITS.reservedSteps, stepBytes: STEP_LIMITS.reservedStepBytes },
};

export interface StepRecorderParts extends Pick<LeaderParts, "table" | "onStep" | "startIndex"> {
  readonly flowControl: Pick<FlowController, "enqueue">;
  readonly committedLog: Pick<LeaderParts["committedLog"], "appliedIndex">;
  readonly proposer: Pick<EntryProposer, "recordSteps">;
  readonly progress: Pick<RedisProgress, "state" | "reached">;
  readonly verdicts: Pick<Verdicts, "of">;
  readonly admission: Pick<Admission, "admitWrite">;
  /** Default: Redis is never full. */
  readonly reserve?: Pick<Reserve, "admit">;
}

/** An upper bound on what an attempt has stored. */
interface Usage {
  steps: number;
  bytes: number;
}

export class StepRecorder {
  readonly #parts: StepRecorderParts;
  /** Where each proposed write is in the log. Redis reports an entry's verdicts by position. */
  readonly #locations = new WeakMap<StepWrite, { index: number; position: number }>();
  readonly #usage = {
    user: new WeakMap<RunningTask, Usage>(),
    reserved: new WeakMap<RunningTask, Usage>(),
  };

  constructor(parts: StepRecorderParts) {
    this.#parts = parts;
  }

  /**
   * Returns, for each step, why it was rejected or undefined if it is durable.
   * @param timeoutMs how long the call may wait before it starts
   * @throws QueueError if the whole call failed. It is safe to resend.
   */
  async record(
    { steps, queues, sender }: RecordStepsRequest,
    timeoutMs?: number,
  ): Promise<(QueueError | undefined)[]> {
    const { admission, committedLog, progress, flowControl } = this.#parts;
    if (steps.length > STEP_LIMITS.stepsPerCall) {
      const message = `steps has ${steps.length} items: send at most ${STEP_LIMITS.stepsPerCall} per call`;
      throw new QueueError("too_many_items", message, { field: "steps" });
    }
    this.#requireReady();
    admission.admitWrite();
    // A follower can apply an assignment before the leader does.
    const newestFence = Math.max(0, ...steps.map(({ fence }) => fence));
    if (newestFence > committedLog.appliedIndex() && !(await progress.reached(newestFence))) {
      throw new QueueError(
        "overloaded",
        `the leader has not applied entry ${newestFence} yet`,
        RETRY,
      );
    }
    const release = await flowControl.enqueue({ sender, timeoutMs }, [creditBytesOf(steps)])[0];
    try {
      const writes = steps.map((step) => storedFormOf(step));
      const rejections = steps.map((step) => this.#rejectionBeforeCommit(step, queues));
      const valid = writes.filter((_, position) => rejections[position] === undefined);
      const verdictOf = await this.#commit(valid);
      return writes.map(
        (step, position) =>
          rejections[position] ?? this.#rejectionAfterCommit(step, verdictOf(step)),
      );
    } finally {
      release?.();
    }
  }

  /** @throws QueueError "invalid_field", "not_found", "already_ended", "too_many_items", or a transient one */
  async sendEvent({
    id,
    name,
    value,
    eventId,
    writer,
  }: SendEventRequest): Promise<SendEventResponse> {
    checkEvent(name, value);
    if (eventId !== undefined) checkEventId(name, eventId);
    if (id.length > TASK_ID_LENGTH) throw taskNotFound(`${id.slice(0, TASK_ID_LENGTH)}…`);
    this.#requireReady();
    this.#parts.admission.admitWrite();
    this.#parts.reserve?.admit({ writer, tasks: 0, bytes: () => Buffer.byteLength(name + value) });
    const event = {
      taskId: id,
      fence: 0,
      kind: StepKind.EVENT,
      name,
      value: value || "null",
      eventId: isQueueable(name) ? (eventId ?? "") : undefined,
    };
    const release = await this.#parts.flowControl.enqueue({}, [creditBytesOf([event])])[0];
    const verdictOf = await this.#commit([event]).finally(release);
    switch (verdictOf(event)) {
      case "stored":
        return { created: true };
      case "repeated":
        return { created: false };
      case "no-task":
        throw taskNotFound(id);
      case "too-late":
        throw new QueueError(
          "already_ended",
          `task ${id} is completed or cancelled, so it accepts no events`,
        );
      case "over-limit":
        throw overLimitError(
          name,
          `${STEP_LIMITS.events} events and ${STEP_LIMITS.eventBytes} bytes of their values: send fewer or smaller events`,
        );
    }
  }

  trackEntry({ index, steps }: ProposedEntry): void {
    steps.forEach((step, position) => this.#locations.set(step, { index, position }));
  }

  #requireReady(): void {
    // Without Redis no verdict would arrive, and every resend would add to the log.
    if (this.#parts.progress.state.kind !== "in-sync") {
      throw new QueueError(
        "redis_unavailable",
        "steps and events cannot be stored until Redis is available",
        RETRY,
      );
    }
  }

  #rejectionBeforeCommit(step: StepWrite, queues: readonly string[]): QueueError | undefined {
    const running = this.#parts.table.get(step.taskId);
    const isAllowed =
      running === undefined
        ? // Redis decides whether the attempt has suspended the task. A scoped caller has been checked for these.
          step.fact?.type === FactType.STOPPED && step.fence > 0 && isUlid(step.taskId)
        : running.fence === step.fence &&
          (queues.length === 0 || queues.includes(running.assignment.queue));
    if (!isAllowed) return attemptFinishedError(step.taskId.slice(0, TASK_ID_LENGTH), step.fence);
    try {
      checkStep(step);
      return undefined;
    } catch (error) {
      if (error instanceof QueueError) return error;
      throw error;
    }
  }

  /** @returns a function that gives a step's verdict, or throws QueueError "outcome_unknown" */
  async #commit(steps: readonly StepWrite[]): Promise<(step: StepWrite) => StepVerdict> {
    if (steps.length === 0) return () => "stored";
    const { proposer, verdicts, table, onStep } = this.#parts;
    const isWithinLimits = steps.map((step) => this.#countTowardLimits(step)).every(Boolean);
    const commit = { needsVerdict: true };
    const needsVerdict = (): boolean => {
      // An attempt that is still running was running when its step was applied.
      const isStored =
        isWithinLimits && steps.every(({ taskId, fence }) => table.get(taskId)?.fence === fence);
      // Only Redis can distinguish a new step from a repeated one, which must not reach `onStep`.
      commit.needsVerdict = !isStored || onStep !== undefined;
      return commit.needsVerdict;
    };
    const bytes = steps.reduce((sum, step) => sum + stepLength(step), 0);
    const { outcomes } = await verdicts.of(proposer.recordSteps(steps), needsVerdict, bytes);
    if (!commit.needsVerdict) return () => "stored";
    return (step) => {
      const { index, position = 0 } = this.#locations.get(step) ?? {};
      const verdict = outcomes.find((one) => one.index === index)?.stepVerdicts?.[position];
      if (verdict !== undefined) return verdict;
      const message = "Redis did not confirm the write: send it again";
      throw new QueueError("outcome_unknown", message, RETRY);
    };
  }

  /** Counts a step, and returns whether its task is certain to stay within the limits. */
  #countTowardLimits(step: StepWrite): boolean {
    const { taskId, fence, name, value, fact } = step;
    const running = this.#parts.table.get(taskId);
    // An earlier attempt or an earlier leader may have stored more.
    if (running?.fence !== fence || running.assignment.resumed === true) return false;
    if (fence <= this.#parts.startIndex) return false;
    const budget = budgetOf(step);
    const usage = this.#usage[budget].get(running) ?? { steps: 0, bytes: 0 };
    this.#usage[budget].set(running, usage);
    usage.steps += 1;
    usage.bytes +=
      Buffer.byteLength(name) +
      (fact === undefined ? 0 : Fact.encode(fact).finish().length) +
      ENCRYPTION_GROWTH * Buffer.byteLength(value) +
      ENCRYPTION_HEADER_BYTES;
    const { steps, stepBytes } = BUDGETS[budget];
    return usage.steps <= steps && usage.bytes <= stepBytes;
  }

  #rejectionAfterCommit(step: StepWrite, verdict: StepVerdict): QueueError | undefined {
    if (verdict === "stored") this.#parts.onStep?.(step);
    if (verdict === "stored" || verdict === "repeated") return undefined;
    if (verdict !== "over-limit") return attemptFinishedError(step.taskId, step.fence);
    const { steps, stepBytes } = BUDGETS[budgetOf(step)];
    const limit = `${steps} ${step.reserved === true ? "internal " : ""}steps and ${stepBytes} bytes of results`;
    return overLimitError(
      step.fact?.name ?? step.name,
      `${limit}: move work into child tasks, or return less`,
    );
  }
}

/** A fact's name makes a resend harmless. A mark does not count toward the user's limits. */
function storedFormOf(step: StepWrite): StepWrite {
  const { taskId, fence, kind, value, fact } = step;
  if (fact === undefined) return { ...step, reserved: true, eventId: undefined };
  const name = `${fence}:${fact.type === FactType.STOPPED ? "stop" : fact.sequence}`;
  // A task that has reached its limit must still be able to roll back.
  const isCounted =
    OUTCOMES.includes(fact.type) && ![CallKind.UNDO, CallKind.ITEM].includes(fact.kind);
  return { taskId, fence, kind, name, value, fact, reserved: isCounted ? undefined : true };
}

function budgetOf({ reserved }: StepWrite): keyof typeof BUDGETS {
  return reserved === true ? "reserved" : "user";
}

function creditBytesOf(steps: readonly StepWrite[]): number {
  return steps.reduce((sum, step) => sum + ITEM_CREDIT_BYTES + stepLength(step), 0);
}

function overLimitError(name: string, limit: string): QueueError {
  return new QueueError(
    "too_many_items",
    `${JSON.stringify(name)} was not stored, because a task is limited to ${limit}`,
  );
}
