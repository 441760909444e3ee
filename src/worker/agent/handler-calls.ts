// What handlers ask of the mesh while they run, for those of a node and of an external worker alike. It is tried
// again for them as long as that makes sense: their attempt would fail for an election otherwise.
import { createHash } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";
import type { SubmitOptions } from "../../contract/task-types/index.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import type {
  GetTaskRequest,
  Problem,
  SubmitTaskRequest,
  SubmitTaskResponse,
} from "../../gen/mesh/v1/task_service.js";
import { attemptContext, formatTraceparent } from "../../platform/tracing/trace-context.js";
import { MeshRefusal } from "../../rpc/calls/mesh-refusal.js";
import { statusName } from "../../contract/resources/task.js";
import { isOfTheMoment } from "../../rpc/transport/call-outcome.js";
import { problemFrom } from "../../rpc/transport/status.js";
import { RefusedError, invalidField } from "../../rpc/calls/client-errors.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import {
  type ChildRequest,
  type MeshAnswer,
  type MeshRequest,
  NOT_ASKED_ANY_MORE,
  type StoredResult,
} from "../attempts/mesh-requests.js";

/** For how long new tries are begun. */
const RETRY_FOR_MS = 30_000;
/** Of the results that a handler is given together, as JSON. */
const MAX_RESULTS_BYTES = 4 * 1_048_576;
/** Shortest wait between two tries. */
const RETRY_MS = 200;

/** The way into the mesh. What it throws is a QueueError or a MeshRefusal where the call was refused. */
export interface MeshAccess {
  submit(request: SubmitTaskRequest, signal: AbortSignal): Promise<SubmitTaskResponse>;
  /** A task as it stands. */
  get(request: GetTaskRequest, signal: AbortSignal): Promise<Task>;
}

type AskingTask = Pick<TaskAssignment, "taskId" | "fence" | "traceparent" | "tracestate" | "after">;

export class HandlerCalls {
  readonly #mesh: MeshAccess;

  constructor(mesh: MeshAccess) {
    this.#mesh = mesh;
  }

  /** Never rejects. @param signal nobody waits for the answer any more */
  async answer(task: AskingTask, asked: MeshRequest, signal: AbortSignal): Promise<MeshAnswer> {
    try {
      return asked.kind === "submit"
        ? await this.#submit(childOf(task, asked), signal)
        : await this.#results(task, signal);
    } catch (error) {
      if (signal.aborted) return NOT_ASKED_ANY_MORE;
      if (!(error instanceof RefusedError)) return refused(problemIn(error));
      const { code, message, field = "" } = error;
      return { kind: "refused", code, message, field, retryAfterMs: 0 };
    }
  }

  /** However often it is sent, it stays one task: its id is fixed. */
  async #submit(request: SubmitTaskRequest, signal: AbortSignal): Promise<MeshAnswer> {
    const submitted = await patiently(signal, () => this.#mesh.submit(request, signal));
    // Else an earlier attempt has submitted it, and it has long ended.
    return { kind: "submitted", id: submitted?.task?.id ?? request.id };
  }

  async #results({ after, fence }: AskingTask, signal: AbortSignal): Promise<MeshAnswer> {
    const results: StoredResult[] = [];
    let leftBytes = MAX_RESULTS_BYTES;
    for (const id of after) {
      // What has ended by the assignment is to be seen.
      const request = { id, waitMs: 0, linearizable: false, minIndex: fence };
      const task = await patiently(signal, () => this.#mesh.get(request, signal));
      const { result = "", unopened } = task ?? {};
      // What stands in the place of the result is none.
      if (unopened !== undefined) {
        const message = `the result of ${id} cannot be read: ${unopened}`;
        return { kind: "refused", code: "unopened", message, field: "", retryAfterMs: 0 };
      }
      const sizeBytes = Buffer.byteLength(result);
      const isLeftOut = sizeBytes > leftBytes;
      if (!isLeftOut) leftBytes -= sizeBytes;
      const status = task === undefined ? "gone" : statusName[task.status];
      results.push({ id, status, isLeftOut, resultJson: isLeftOut ? "" : result });
    }
    return { kind: "results", results };
  }
}

/**
 * Tries again what failed for the moment.
 * @returns undefined where the task is there no more
 */
async function patiently<T>(signal: AbortSignal, call: () => Promise<T>): Promise<T | undefined> {
  const endsAtMs = performance.now() + RETRY_FOR_MS;
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const problem = problemIn(error);
      if (problem.code === "gone" || problem.code === "not_found") return undefined;
      if (!isOfTheMoment(problem) || performance.now() >= endsAtMs) throw error;
      await pause(Math.max(RETRY_MS, problem.retryAfterMs), undefined, { signal });
    }
  }
}

/** NaN, Infinity and invalid dates arrive as null, and must not pass for omitted options. */
function rejectNull(field: string, value: unknown): unknown {
  if (value === null)
    throw invalidField(field, "must not be NaN, Infinity, null or an invalid Date");
  return value;
}

/** @throws RefusedError "invalid_field" */
function childOf(parent: AskingTask, { type, dataJson, optionsJson, child }: ChildRequest) {
  const { runAt, ...options } = JSON.parse(optionsJson, rejectNull) as SubmitOptions;
  const context = attemptContext(parent.traceparent, parent.taskId, parent.fence);
  const request = submissionOf(type, dataJson, {
    ...options,
    runAt: runAt === undefined ? undefined : new Date(runAt),
    traceparent: context === undefined ? "" : formatTraceparent(context),
    tracestate: parent.tracestate,
  });
  return { ...request, id: childId(parent.taskId, type, child), parent: parent.taskId };
}

function problemIn(error: unknown): Problem {
  return error instanceof MeshRefusal ? error.problem : problemFrom(error);
}

function refused({ code, message, field, retryAfterMs }: Problem): MeshAnswer {
  return { kind: "refused", code, message, field, retryAfterMs };
}

// Ids of tasks that handlers submit: they follow from the parent's, so that an attempt that runs again, on
// whichever node, submits the same tasks.

/** Of a ULID: the characters of its time, and those behind them. */
const TIME_LENGTH = 10;
const REST_LENGTH = 16;
/** Crockford's base 32, as ULIDs have it. */
const DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/** @param child tells the task from others of its type that the parent submits */
function childId(parentId: string, type: string, child: string): string {
  const digest = createHash("sha256")
    .update(JSON.stringify([parentId, type, child]))
    .digest();
  const rest = [...digest.subarray(0, REST_LENGTH)].map((byte) => DIGITS[byte % DIGITS.length]);
  return parentId.slice(0, TIME_LENGTH) + rest.join("");
}
