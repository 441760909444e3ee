// Serves the mesh requests of running handlers, in both nodes and external workers. Temporary failures are
// retried, so that an election does not fail the attempt.
import { createHash } from "node:crypto";
import { setMaxListeners } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import { wakeEventOf } from "../../contract/input/request-limits.js";
import type { SubmitOptions } from "../../contract/task-types/index.js";
import type { RequestOf, ResponseOf } from "../../contract/operations.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskRelation } from "../../gen/mesh/v1/task_family.js";
import type {
  GetTaskRequest,
  Problem,
  SubmitTaskRequest,
  SubmitTaskResponse,
} from "../../gen/mesh/v1/task_service.js";
import { attemptContext, formatTraceparent } from "../../platform/tracing/trace-context.js";
import { present } from "../../rpc/calls/responses.js";
import { Batcher, type Failed } from "../../rpc/calls/batcher.js";
import { MeshRefusal } from "../../rpc/calls/mesh-refusal.js";
import { ERROR, statusName } from "../../contract/resources/task.js";
import { isOfTheMoment } from "../../rpc/transport/call-outcome.js";
import { INTERNAL_CODE, problemFrom } from "../../rpc/transport/status.js";
import { RefusedError, invalidField } from "../../rpc/calls/client-errors.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import {
  type ChildRequest,
  type ExistingChild,
  type MeshAnswer,
  type MeshRequest,
  NOT_ASKED_ANY_MORE,
  type RelatedPage,
  type RelatedRequest,
  shortDigest,
  type Sibling,
  type StoredResult,
} from "../attempts/mesh-requests.js";
import type { StoredStep } from "../attempts/step-log.js";

/** How long new retries may start. */
const RETRY_FOR_MS = 30_000;
/** Maximum total JSON size of the results that a handler receives in one call. */
const MAX_RESULTS_BYTES = 4 * 1_048_576;
/** Minimum delay between retries. */
const RETRY_MS = 200;
/** Older nodes cannot list results, and allow this many dependencies. */
const MAX_SINGLE_READS = 100;
/**
 * The maximum number of children whose data a replay compares with that of a new child, and how many are read
 * concurrently.
 */
const MAX_SIBLINGS = 10_000;
const SIBLINGS_PER_PAGE = 100;
const RELATIONS = {
  children: TaskRelation.CHILDREN,
  descendants: TaskRelation.DESCENDANTS,
  dependencies: TaskRelation.DEPENDENCIES,
};
const NO_CHILDREN = { total: 0, completed: 0, dead: 0, cancelled: 0 };

/** The mesh calls that handlers need. A rejected call throws QueueError or MeshRefusal. */
export interface MeshAccess {
  submit(request: SubmitTaskRequest, signal: AbortSignal): Promise<SubmitTaskResponse>;
  /** Reads a task's current state. */
  get(request: GetTaskRequest, signal: AbortSignal): Promise<Task>;
  /** A batch is shared, so no single attempt may abort it. */
  recordSteps(request: RequestOf<"recordSteps">): Promise<ResponseOf<"recordSteps">>;
  sendEvent(request: RequestOf<"sendEvent">): Promise<ResponseOf<"sendEvent">>;
  listSteps(
    request: RequestOf<"listTaskSteps">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listTaskSteps">>;
  listResults(
    request: RequestOf<"listTaskResults">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listTaskResults">>;
}

type AskingTask = Pick<
  TaskAssignment,
  "taskId" | "fence" | "traceparent" | "tracestate" | "after" | "concurrencyKey"
>;

export class HandlerCalls {
  readonly #mesh: MeshAccess;
  readonly #steps: Batcher<StepWrite, undefined>;
  /** Log index of each attempt's newest child. A count that missed it would end a wait early. */
  readonly #childIndexes = new WeakMap<AskingTask, number>();

  constructor(mesh: MeshAccess) {
    this.#mesh = mesh;
    this.#steps = new Batcher({
      dataBytesOf: ({ value }) => Buffer.byteLength(value),
      send: async (steps, sender) => {
        const { rejected, creditBytes } = await mesh.recordSteps({ steps, queues: [], sender });
        const outcomes = steps.map((): Failed | undefined => undefined);
        for (const { position, problem } of rejected) {
          outcomes[position] = { $case: "failed", error: new MeshRefusal(present(problem)) };
        }
        return { outcomes, creditBytes };
      },
    });
  }

  /**
   * Never rejects.
   * @param signal aborted when the response is no longer needed
   */
  async answer(task: AskingTask, asked: MeshRequest, signal: AbortSignal): Promise<MeshAnswer> {
    // Each request in flight may add a listener to the signal. `MeshRequests` limits their number.
    setMaxListeners(0, signal);
    try {
      return await this.#dispatch(task, asked, signal);
    } catch (error) {
      if (signal.aborted) return NOT_ASKED_ANY_MORE;
      if (!(error instanceof RefusedError)) return refused(problemIn(error));
      const { code, message, field = "" } = error;
      return { kind: "refused", code, message, field, retryAfterMs: 0 };
    }
  }

  /** Resumes a suspended run's task. Never rejects, and retries until `signal` is aborted. */
  async wake(taskId: string, fence: number, signal: AbortSignal): Promise<void> {
    const event = { id: taskId, name: wakeEventOf(fence), value: "" };
    // A permanent rejection means that the task has finished or has been removed.
    await retrying(signal, Infinity, () => this.#mesh.sendEvent(event)).catch(() => undefined);
  }

  async #dispatch(task: AskingTask, asked: MeshRequest, signal: AbortSignal): Promise<MeshAnswer> {
    switch (asked.kind) {
      case "submit":
        return this.#submit(task, asked, signal);
      case "existing": {
        const ids = asked.children.map((child) => childId(task.taskId, asked.type, child));
        const children = await Promise.all(ids.map((id) => this.#existing(task, id, signal)));
        return { kind: "existing", children };
      }
      case "siblings":
        return { kind: "siblings", children: await this.#siblings(task, asked.type, signal) };
      case "results":
        return { kind: "results", results: await this.#results(task, signal) };
      case "related":
        return this.#related(task, asked, signal);
      case "childCounts": {
        const first = { relation: asked.relation, cursor: "" };
        const { children, index, incomplete } = await this.#listResults(task, first, 1, signal);
        return { kind: "childCounts", counts: children ?? NO_CHILDREN, index, incomplete };
      }
      case "steps":
        return this.#storedSteps(task, signal);
      case "record": {
        const step = { ...asked.step, taskId: task.taskId, fence: task.fence };
        // Failing would repeat the step's work, so retry for as long as the attempt lasts.
        await retrying(signal, Infinity, async () => {
          const [failure] = await this.#steps.add([step]);
          if (failure !== undefined) throw failure.error;
        });
        return { kind: "recorded" };
      }
    }
  }

  /** The child's ID is deterministic, so resends create no duplicate. */
  async #submit(parent: AskingTask, asked: ChildRequest, signal: AbortSignal): Promise<MeshAnswer> {
    if (asked.exists === true)
      return { kind: "submitted", id: childId(parent.taskId, asked.type, asked.child) };
    const request = childOf(parent, asked);
    const submitted = await unlessGone(signal, () => this.#mesh.submit(request, signal));
    this.#childIndexes.set(parent, Math.max(this.#minIndex(parent), submitted?.index ?? 0));
    // If the task has been removed, an earlier attempt submitted it and it finished long ago.
    return { kind: "submitted", id: submitted?.task?.id ?? request.id };
  }

  async #existing(
    parent: AskingTask,
    id: string,
    signal: AbortSignal,
  ): Promise<ExistingChild | null> {
    const request = { id, waitMs: 0, linearizable: false, minIndex: this.#minIndex(parent) };
    const child = await unlessGone(signal, () => this.#mesh.get(request, signal)).catch(
      (error: unknown) => {
        // A token that may submit a child need not be allowed to read it.
        if (problemIn(error).code !== "forbidden") throw error;
      },
    );
    if (child === undefined || child.payloadHidden === true || child.unopened !== undefined)
      return null;
    return { digest: shortDigest(child.data), createdAtMs: child.createdAtMs };
  }

  async #siblings(parent: AskingTask, type: string, signal: AbortSignal): Promise<Sibling[]> {
    const siblings: Sibling[] = [];
    let cursor = "";
    do {
      const next = { relation: "children", cursor } as const;
      const page = await this.#listResults(parent, next, SIBLINGS_PER_PAGE, signal);
      const read = async ({ id }: { id: string }): Promise<void> => {
        const child = await this.#existing(parent, id, signal);
        if (child !== null) siblings.push({ id, digest: child.digest });
      };
      await Promise.all(page.results.filter((child) => child.type === type).map(read));
      cursor = page.nextCursor;
    } while (cursor !== "" && siblings.length < MAX_SIBLINGS);
    return siblings;
  }

  #minIndex(task: AskingTask): number {
    return this.#childIndexes.get(task) ?? task.fence;
  }

  async #storedSteps({ taskId, fence }: AskingTask, signal: AbortSignal): Promise<MeshAnswer> {
    const steps: StoredStep[] = [];
    let cursor = "";
    let suspendedFence: number | undefined;
    do {
      const request = { id: taskId, fence, cursor };
      const page = await retrying(signal, Infinity, () => this.#mesh.listSteps(request, signal));
      requireReadable(`the steps of ${taskId}`, page);
      for (const step of page.steps) steps.push({ ...step, position: steps.length });
      ({ nextCursor: cursor, suspendedFence } = page);
    } while (cursor !== "");
    return { kind: "steps", steps, suspendedFence };
  }

  async #results(task: AskingTask, signal: AbortSignal): Promise<StoredResult[]> {
    const results: StoredResult[] = [];
    let leftBytes = MAX_RESULTS_BYTES;
    for await (const { id, status, resultJson } of this.#dependencies(task, signal)) {
      const sizeBytes = Buffer.byteLength(resultJson);
      const isLeftOut = sizeBytes > leftBytes;
      if (!isLeftOut) leftBytes -= sizeBytes;
      results.push({ id, status, isLeftOut, resultJson: isLeftOut ? "" : resultJson });
    }
    return results;
  }

  async *#dependencies(
    task: AskingTask,
    signal: AbortSignal,
  ): AsyncGenerator<Omit<StoredResult, "isLeftOut">> {
    if (task.after.length <= MAX_SINGLE_READS) {
      for (const id of task.after) {
        const request = { id, waitMs: 0, linearizable: false, minIndex: task.fence };
        const found = await unlessGone(signal, () => this.#mesh.get(request, signal));
        requireReadable(`the result of ${id}`, found ?? {});
        yield {
          id,
          status: found === undefined ? "gone" : statusName[found.status],
          resultJson: found?.result ?? "",
        };
      }
      return;
    }
    let cursor = "";
    do {
      const page = await this.#related(task, { relation: "dependencies", cursor }, signal);
      yield* page.results;
      cursor = page.nextCursor;
    } while (cursor !== "");
  }

  async #related(
    task: AskingTask,
    asked: Omit<RelatedRequest, "kind">,
    signal: AbortSignal,
  ): Promise<RelatedPage> {
    const page = await this.#listResults(task, asked, 0, signal);
    const results = page.results.map((related): RelatedPage["results"][number] => {
      const { id, type, status, error, result = "" } = related;
      requireReadable(`the result of ${id}`, related);
      return {
        id,
        type,
        status: status === TaskStatus.UNSPECIFIED ? "gone" : statusName[status],
        error: error === undefined ? null : ERROR.value(error),
        resultJson: result,
      };
    });
    return { kind: "related", results, nextCursor: page.nextCursor };
  }

  /** @param limit 0 for a full page */
  #listResults(
    task: AskingTask,
    { relation, cursor, maxIndex }: Omit<RelatedRequest, "kind">,
    limit: number,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listTaskResults">> {
    const request = {
      id: task.taskId,
      relation: RELATIONS[relation],
      cursor,
      limit,
      maxIndex,
      minIndex: this.#minIndex(task),
    };
    return retrying(signal, Infinity, () => this.#mesh.listResults(request, signal));
  }
}

/** A placeholder must never reach a handler as if it were the value. */
function requireReadable(
  subject: string,
  { unopened, payloadHidden }: Pick<Task, "unopened" | "payloadHidden">,
): void {
  if (unopened !== undefined)
    throw new RefusedError("unopened", `${subject} cannot be read: ${unopened}`);
  if (payloadHidden === true)
    throw new RefusedError("forbidden", `reading ${subject} requires the operate role`);
}

/** Retries temporary failures for `forMs`. An internal error may be permanent, so it always has a limit. */
async function retrying<T>(signal: AbortSignal, forMs: number, call: () => Promise<T>): Promise<T> {
  const beganMs = performance.now();
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const problem = problemIn(error);
      const limitMs = problem.code === INTERNAL_CODE ? RETRY_FOR_MS : forMs;
      const isTemporary = isOfTheMoment(problem) && problem.code !== "not_upgraded";
      if (!isTemporary || performance.now() - beganMs >= limitMs) throw error;
      await pause(Math.max(RETRY_MS, problem.retryAfterMs), undefined, { signal });
    }
  }
}

/** Retries `call`, and returns undefined if its task was removed. */
async function unlessGone<T>(signal: AbortSignal, call: () => Promise<T>): Promise<T | undefined> {
  try {
    return await retrying(signal, RETRY_FOR_MS, call);
  } catch (error) {
    const { code } = problemIn(error);
    if (code === "gone" || code === "not_found") return undefined;
    throw error;
  }
}

/** NaN, Infinity and invalid dates arrive as null, and must not be mistaken for omitted options. */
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
    concurrencyKey: parent.concurrencyKey,
    ...options,
    runAt: runAt === undefined ? undefined : new Date(runAt),
    traceparent: context === undefined ? "" : formatTraceparent(context),
    tracestate: parent.tracestate,
  });
  const id = childId(parent.taskId, type, child);
  return { ...request, id, parent: parent.taskId, parentFence: parent.fence };
}

function problemIn(error: unknown): Problem {
  return error instanceof MeshRefusal ? error.problem : problemFrom(error);
}

function refused({ code, message, field, retryAfterMs }: Problem): MeshAnswer {
  return { kind: "refused", code, message, field, retryAfterMs };
}

// Child IDs derive from the parent's ID, so a retry on any node submits the same tasks.

/** Lengths of the timestamp and of the remainder of a ULID. */
const TIME_LENGTH = 10;
const REST_LENGTH = 16;
/** Crockford's base 32, as used in ULIDs. */
const DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/** @param child distinguishes the task from the parent's other children of that type */
function childId(parentId: string, type: string, child: string): string {
  const digest = createHash("sha256")
    .update(JSON.stringify([parentId, type, child]))
    .digest();
  const rest = [...digest.subarray(0, REST_LENGTH)].map((byte) => DIGITS[byte % DIGITS.length]);
  return parentId.slice(0, TIME_LENGTH) + rest.join("");
}
