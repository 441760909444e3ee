// Serves the mesh requests of running handlers, in both nodes and external workers. Temporary failures are
// retried, so that an election does not fail the attempt.
import { createHash } from "node:crypto";
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { wakeEventOf } from "../../contract/input/request-limits.js";
import type { SubmitOptions } from "../../contract/task-types/index.js";
import type { RequestOf, ResponseOf } from "../../contract/operations.js";
import { MEMORY_RETRY_MS, WRITER_FIELD } from "../../contract/worker-protocol.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { type RelatedResult, TaskRelation } from "../../gen/mesh/v1/task_family.js";
import type {
  GetTaskRequest,
  Problem,
  SubmitTaskRequest,
  SubmitTaskResponse,
} from "../../gen/mesh/v1/task_service.js";
import { attemptContext, formatTraceparent } from "../../platform/tracing/trace-context.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { Batcher, type Failed } from "../../rpc/calls/batcher.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { ERROR, statusName } from "../../contract/resources/task.js";
import { isTransient } from "../../rpc/transport/call-outcome.js";
import { OutageClock } from "../../rpc/transport/outage-clock.js";
import { INTERNAL_CODE, problemFrom } from "../../rpc/transport/status.js";
import { RefusedError, invalidField } from "../../rpc/calls/client-errors.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import {
  type ChildRequest,
  type ExistingChild,
  type MeshResponse,
  type MeshRequest,
  ABORTED_RESPONSE,
  type RelatedPage,
  type RelatedRequest,
  shortDigest,
  type Sibling,
  type StopRequest,
  type StoredResult,
} from "../attempts/mesh-requests.js";
import type { StoredStep } from "../attempts/steps/step-log.js";
import type { SuspendedRun, WakeListener } from "../attempts/executor/handler-place.js";
import { type ChildCalls, stopChild } from "./child-control.js";
import { MAX_VALUE_BYTES } from "../../contract/input/value-limits.js";

/** How long new retries may start. It restarts after a Redis outage that the mesh waits out. */
const RETRY_FOR_MS = 30_000;
/** Maximum total JSON size of the results that a handler receives in one call. */
const MAX_RESULTS_BYTES = 4 * MAX_VALUE_BYTES;
/** Minimum delay between retries. */
const RETRY_MS = 200;
/** More children are read from the list of all children. */
const MAX_SINGLE_OUTCOMES = 16;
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

/** The mesh calls that handlers need. A rejected call throws QueueError or MeshRejection. */
export interface MeshAccess {
  /** Default: no outage is announced. */
  readonly outage?: OutageClock | undefined;
  submit(request: SubmitTaskRequest, signal: AbortSignal): Promise<SubmitTaskResponse>;
  /** Reads a task's current state. */
  get(request: GetTaskRequest, signal: AbortSignal): Promise<Task>;
  /** A batch is shared, so no single attempt may abort it. */
  recordSteps(request: RequestOf<"recordSteps">): Promise<ResponseOf<"recordSteps">>;
  sendEvent(request: RequestOf<"sendEvent">): Promise<ResponseOf<"sendEvent">>;
  cancel(request: RequestOf<"cancelTask">): Promise<unknown>;
  retry(request: RequestOf<"retryTask">): Promise<unknown>;
  listSteps(
    request: RequestOf<"listTaskSteps">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listTaskSteps">>;
  listResults(
    request: RequestOf<"listTaskResults">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listTaskResults">>;
}

type RequestingTask = Pick<
  TaskAssignment,
  "taskId" | "fence" | "traceparent" | "tracestate" | "after" | "concurrencyKey"
>;

export class HandlerCalls {
  readonly #mesh: MeshAccess;
  readonly #steps: Batcher<StepWrite, undefined>;
  /** Log index of each attempt's newest child. A count that missed it would end a wait early. */
  readonly #childIndexes = new WeakMap<RequestingTask, number>();

  constructor(mesh: MeshAccess) {
    this.#mesh = mesh;
    this.#steps = new Batcher({
      dataBytesOf: ({ value }) => Buffer.byteLength(value),
      send: async (steps, sender) => {
        const { rejected, creditBytes } = await mesh.recordSteps({ steps, queues: [], sender });
        const outcomes = steps.map((): Failed | undefined => undefined);
        for (const { position, problem } of rejected) {
          outcomes[position] = {
            $case: "failed",
            error: new MeshRejection(requirePresent(problem)),
          };
        }
        return { outcomes, creditBytes };
      },
    });
  }

  /**
   * Never rejects.
   * @param signal aborted when the response is no longer needed
   */
  async handle(
    task: RequestingTask,
    meshRequest: MeshRequest,
    signal: AbortSignal,
  ): Promise<MeshResponse> {
    // Each request in flight may add a listener to the signal. `MeshRequests` limits their number.
    setMaxListeners(0, signal);
    try {
      return await this.#dispatch(task, meshRequest, signal);
    } catch (error) {
      if (signal.aborted) return ABORTED_RESPONSE;
      if (!(error instanceof RefusedError)) return rejectionResponse(toProblem(error));
      const { code, message, field = "" } = error;
      return { kind: "refused", code, message, field, retryAfterMs: 0 };
    }
  }

  /** Sends a run's event, by default the one that resumes its task. Never rejects, and retries until `signal` is aborted. */
  async wake(run: SuspendedRun, signal: AbortSignal): Promise<void> {
    const event = { id: run.taskId, name: wakeEventOf(run.fence), value: "", ...run.event };
    // A permanent rejection means that the task has finished or has been removed.
    await withRetries(signal, NO_LIMIT, () => this.#mesh.sendEvent(event)).catch(() => undefined);
  }

  async #dispatch(
    task: RequestingTask,
    meshRequest: MeshRequest,
    signal: AbortSignal,
  ): Promise<MeshResponse> {
    switch (meshRequest.kind) {
      case "submit":
        return this.#submit(task, meshRequest, signal);
      case "existing": {
        const ids = meshRequest.children.map((child) =>
          childId(task.taskId, meshRequest.type, child),
        );
        const children = await Promise.all(ids.map((id) => this.#findChild(task, id, signal)));
        return { kind: "existing", children };
      }
      case "siblings":
        return {
          kind: "siblings",
          children: await this.#listSiblings(task, meshRequest.type, signal),
        };
      case "results":
        return {
          kind: "results",
          results: await this.#readResults(task, this.#retryLimitOf(meshRequest), signal),
        };
      case "outcomes":
        return this.#readOutcomes(task, meshRequest.ids, signal);
      case "stop":
        return this.#stopChild(task, meshRequest, signal);
      case "resume":
        await this.#resumeChild(task, meshRequest.id, signal);
        return { kind: "submitted", id: meshRequest.id };
      case "related":
        return this.#listRelated(task, meshRequest, signal);
      case "childCounts": {
        const firstPage = { relation: meshRequest.relation, cursor: "" };
        const { children, index, incomplete } = await this.#listResults(task, firstPage, 1, signal);
        return { kind: "childCounts", counts: children ?? NO_CHILDREN, index, incomplete };
      }
      case "steps":
        return this.#listStoredSteps(
          meshRequest.isLinearizable ? { ...task, fence: 0 } : task,
          signal,
        );
      case "memory":
        return sleep(MEMORY_RETRY_MS, { kind: "waited" }, { signal });
      case "record": {
        const { kind, name, value, durationMs } = meshRequest.step;
        const step = { kind, name, value, durationMs, taskId: task.taskId, fence: task.fence };
        // Failing would repeat the step's work, so retry for as long as the attempt lasts.
        await withRetries(signal, NO_LIMIT, async () => {
          const [failure] = await this.#steps.add([step]);
          if (failure !== undefined) throw failure.error;
        });
        return { kind: "recorded" };
      }
    }
  }

  /** The child's ID is deterministic, so resends create no duplicate. */
  async #submit(
    parent: RequestingTask,
    meshRequest: ChildRequest,
    signal: AbortSignal,
  ): Promise<MeshResponse> {
    if (meshRequest.exists === true)
      return { kind: "submitted", id: childId(parent.taskId, meshRequest.type, meshRequest.child) };
    const request = childSubmissionOf(parent, meshRequest);
    const submitted = await unlessRemoved(signal, this.#retryLimitOf(meshRequest), () =>
      this.#mesh.submit(request, signal),
    );
    this.#childIndexes.set(parent, Math.max(this.#minIndex(parent), submitted?.index ?? 0));
    // If the task has been removed, an earlier attempt submitted it and it finished long ago.
    return { kind: "submitted", id: submitted?.task?.id ?? request.id };
  }

  async #stopChild(
    parent: RequestingTask,
    request: StopRequest,
    signal: AbortSignal,
  ): Promise<MeshResponse> {
    const calls = this.#childCalls(parent, signal);
    const stopped = await stopChild(calls, parent.taskId, request).catch(ignoring("forbidden"));
    const child = { id: request.id, ...(stopped ?? ({ type: "", state: "forbidden" } as const)) };
    return { kind: "stopped", child };
  }

  async #resumeChild(parent: RequestingTask, id: string, signal: AbortSignal): Promise<void> {
    const calls = this.#childCalls(parent, signal);
    const { status, error, parent: owner } = (await calls.get(id)) ?? {};
    // A unique key may have matched another task.
    if (owner !== parent.taskId) return;
    if (status !== TaskStatus.CANCELLED && status !== TaskStatus.DEAD) return;
    const failed = error?.name === "UnstorableResultError";
    const request = { id, dependents: true, failed, parentFence: parent.fence };
    const retry = (): Promise<unknown> => this.#mesh.retry(request);
    await withRetries(signal, NO_LIMIT, retry).catch(ignoring("not_retryable"));
  }

  #childCalls(parent: RequestingTask, signal: AbortSignal): ChildCalls {
    const mesh = this.#mesh;
    return {
      get: async (id) => {
        const request = { id, waitMs: 0, linearizable: true, minIndex: 0 };
        const task = await unlessRemoved(signal, NO_LIMIT, () => mesh.get(request, signal));
        requireReadable(`the result of ${id}`, task ?? {});
        return task;
      },
      cancel: (id, descendants) =>
        withRetries(signal, NO_LIMIT, () => mesh.cancel({ id, descendants })).catch(
          ignoring("already_ended"),
        ),
      descendants: (taskId, cursor) =>
        this.#listRelated({ ...parent, taskId }, { relation: "descendants", cursor }, signal),
      steps: (id) =>
        withRetries(signal, NO_LIMIT, () => mesh.listSteps({ id, fence: 0, cursor: "" }, signal)),
    };
  }

  async #findChild(
    parent: RequestingTask,
    id: string,
    signal: AbortSignal,
  ): Promise<ExistingChild | null> {
    const request = { id, waitMs: 0, linearizable: false, minIndex: this.#minIndex(parent) };
    // A token that may submit a child need not be allowed to read it.
    const child = await unlessRemoved(signal, NO_LIMIT, () =>
      this.#mesh.get(request, signal),
    ).catch(ignoring("forbidden"));
    if (child === undefined || child.payloadHidden === true || child.unopened !== undefined)
      return null;
    return { digest: shortDigest(child.data), createdAtMs: child.createdAtMs };
  }

  async #listSiblings(
    parent: RequestingTask,
    type: string,
    signal: AbortSignal,
  ): Promise<Sibling[]> {
    const siblings: Sibling[] = [];
    let cursor = "";
    do {
      const nextPage = { relation: "children", cursor } as const;
      const page = await this.#listResults(parent, nextPage, SIBLINGS_PER_PAGE, signal);
      const read = async ({ id }: { id: string }): Promise<void> => {
        const child = await this.#findChild(parent, id, signal);
        if (child !== null) siblings.push({ id, ...child });
      };
      await Promise.all(page.results.filter((child) => child.type === type).map(read));
      cursor = page.nextCursor;
    } while (cursor !== "" && siblings.length < MAX_SIBLINGS);
    return siblings;
  }

  #retryLimitOf({ waitsOutOutage }: { readonly waitsOutOutage?: boolean }): RetryLimit {
    const { outage = OutageClock.FIXED } = this.#mesh;
    return waitsOutOutage === true
      ? NO_LIMIT
      : (sinceMs) => outage.leftMs(sinceMs, RETRY_FOR_MS) > 0;
  }

  #minIndex(task: RequestingTask): number {
    return this.#childIndexes.get(task) ?? task.fence;
  }

  async #listStoredSteps(
    { taskId, fence }: RequestingTask,
    signal: AbortSignal,
  ): Promise<MeshResponse> {
    const steps: StoredStep[] = [];
    let cursor = "";
    let suspendedFence: number | undefined;
    do {
      const request = { id: taskId, fence, cursor, supportsUndo: true };
      const page = await withRetries(signal, NO_LIMIT, () => this.#mesh.listSteps(request, signal));
      requireReadable(`the steps of ${taskId}`, page);
      for (const step of page.steps) steps.push({ ...step, position: steps.length });
      ({ nextCursor: cursor, suspendedFence } = page);
    } while (cursor !== "");
    return { kind: "steps", steps, suspendedFence };
  }

  async #readResults(
    task: RequestingTask,
    limit: RetryLimit,
    signal: AbortSignal,
  ): Promise<StoredResult[]> {
    const results: StoredResult[] = [];
    let remainingBytes = MAX_RESULTS_BYTES;
    for await (const { id, status, resultJson } of this.#dependencies(task, limit, signal)) {
      const sizeBytes = Buffer.byteLength(resultJson);
      const isLeftOut = sizeBytes > remainingBytes;
      if (!isLeftOut) remainingBytes -= sizeBytes;
      results.push({ id, status, isLeftOut, resultJson: isLeftOut ? "" : resultJson });
    }
    return results;
  }

  async *#dependencies(
    task: RequestingTask,
    limit: RetryLimit,
    signal: AbortSignal,
  ): AsyncGenerator<Omit<StoredResult, "isLeftOut">> {
    if (task.after.length === 0) return;
    let cursor = "";
    do {
      const page = await this.#listRelated(
        task,
        { relation: "dependencies", cursor },
        signal,
        limit,
      );
      yield* page.results;
      cursor = page.nextCursor;
    } while (cursor !== "");
  }

  async #listRelated(
    task: RequestingTask,
    meshRequest: Omit<RelatedRequest, "kind">,
    signal: AbortSignal,
    retryLimit?: RetryLimit,
  ): Promise<RelatedPage> {
    const page = await this.#listResults(task, meshRequest, 0, signal, retryLimit);
    return { kind: "related", results: page.results.map(resultOf), nextCursor: page.nextCursor };
  }

  /** Omits the children that have been removed. */
  async #readOutcomes(
    task: RequestingTask,
    ids: readonly string[],
    signal: AbortSignal,
  ): Promise<RelatedPage> {
    const unread = new Set(ids);
    const results: RelatedPage["results"][number][] = [];
    for (let cursor = ""; unread.size > MAX_SINGLE_OUTCOMES;) {
      const page = await this.#listRelated(task, { relation: "children", cursor }, signal);
      results.push(...page.results.filter(({ id }) => unread.delete(id)));
      if ((cursor = page.nextCursor) === "") break;
    }
    const read = async (id: string): Promise<void> => {
      const request = { id, waitMs: 0, linearizable: false, minIndex: this.#minIndex(task) };
      const child = await unlessRemoved(signal, NO_LIMIT, () => this.#mesh.get(request, signal));
      if (child !== undefined) results.push(resultOf(child));
    };
    await Promise.all(Array.from(unread, read));
    return { kind: "related", results, nextCursor: "" };
  }

  /** @param limit 0 for a full page */
  #listResults(
    task: RequestingTask,
    { relation, cursor, maxIndex }: Omit<RelatedRequest, "kind">,
    limit: number,
    signal: AbortSignal,
    retryLimit = NO_LIMIT,
  ): Promise<ResponseOf<"listTaskResults">> {
    const request = {
      id: task.taskId,
      relation: RELATIONS[relation],
      cursor,
      limit,
      maxIndex,
      minIndex: this.#minIndex(task),
    };
    return withRetries(signal, retryLimit, () => this.#mesh.listResults(request, signal));
  }
}

function resultOf(task: RelatedResult): RelatedPage["results"][number] {
  const { id, type, status, error, result = "" } = task;
  requireReadable(`the result of ${id}`, task);
  return {
    id,
    type,
    status: status === TaskStatus.UNSPECIFIED ? "gone" : statusName[status],
    error: error === undefined ? null : ERROR.value(error),
    resultJson: result,
  };
}

/** Returns whether a call that began at this time may be retried. */
type RetryLimit = (startedAtMs: number) => boolean;

const NO_LIMIT: RetryLimit = () => true;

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

/** Retries temporary failures within `limit`. An internal error may be permanent, so it always has a limit. */
async function withRetries<T>(
  signal: AbortSignal,
  limit: RetryLimit,
  call: () => Promise<T>,
): Promise<T> {
  const startedAtMs = performance.now();
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const problem = toProblem(error);
      const hasTime =
        problem.code === INTERNAL_CODE
          ? performance.now() - startedAtMs < RETRY_FOR_MS
          : limit(startedAtMs);
      const isTemporary =
        isTransient(problem) && problem.code !== "not_upgraded" && problem.field !== WRITER_FIELD;
      if (!isTemporary || !hasTime) throw error;
      await sleep(Math.max(RETRY_MS, problem.retryAfterMs), undefined, { signal });
    }
  }
}

/** Retries `call`, and returns undefined if its task was removed. */
async function unlessRemoved<T>(
  signal: AbortSignal,
  limit: RetryLimit,
  call: () => Promise<T>,
): Promise<T | undefined> {
  try {
    return await withRetries(signal, limit, call);
  } catch (error) {
    const { code } = toProblem(error);
    if (code === "gone" || code === "not_found") return undefined;
    throw error;
  }
}

function ignoring(code: string): (error: unknown) => undefined {
  return (error) => {
    if ((error instanceof RefusedError ? error : toProblem(error)).code !== code) throw error;
  };
}

/** NaN, Infinity and invalid dates arrive as null, and must not be mistaken for omitted options. */
function rejectNull(field: string, value: unknown): unknown {
  if (value === null)
    throw invalidField(field, "must not be NaN, Infinity, null or an invalid Date");
  return value;
}

/** @throws RefusedError "invalid_field" */
function childSubmissionOf(
  parent: RequestingTask,
  { type, dataJson, optionsJson, child, isInvoked, trace }: ChildRequest,
) {
  const { runAt, isDefined, ...options } = JSON.parse(optionsJson, rejectNull) as SubmitOptions & {
    readonly isDefined?: true;
  };
  const context = attemptContext(parent.traceparent, parent.taskId, parent.fence);
  const request = submissionOf(type, dataJson, {
    concurrencyKey: parent.concurrencyKey,
    ...options,
    runAt: runAt === undefined ? undefined : new Date(runAt),
    traceparent: context === undefined ? "" : formatTraceparent(context),
    tracestate: parent.tracestate,
    ...trace,
  });
  const id = childId(parent.taskId, type, child);
  return {
    ...request,
    id,
    parent: parent.taskId,
    parentFence: parent.fence,
    requiresParentAttempt: isInvoked,
    acceptsUnknownType: isDefined,
  };
}

function toProblem(error: unknown): Problem {
  return error instanceof MeshRejection ? error.problem : problemFrom(error);
}

function rejectionResponse({ code, message, field, retryAfterMs }: Problem): MeshResponse {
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

// Sends the wake events of a worker's suspended runs, until the worker has stopped.

/** A host can lose thousands of runs, and their replays are not urgent. */
const MAX_PARALLEL_REPLAYS = 16;

/** Never rejects, and retries until `signal` is aborted. */
type SendWake = (run: SuspendedRun, signal: AbortSignal) => Promise<void>;

export class WakeSender implements WakeListener {
  readonly #send: SendWake;
  readonly #stopped = new AbortController();
  #isStopping = false;

  constructor(send: SendWake) {
    this.#send = send;
    setMaxListeners(0, this.#stopped.signal);
  }

  onWake(run: SuspendedRun): void {
    const { signal } = this.#stopped;
    if (!signal.aborted) void this.#send(run, signal);
  }

  onLost(runs: readonly SuspendedRun[]): void {
    const remaining = runs.values();
    for (let lane = 0; lane < MAX_PARALLEL_REPLAYS; lane += 1) void this.#replay(remaining);
  }

  /** Called when the worker starts to stop. From then on, the leader replays the runs that the worker loses. */
  beginStop(): void {
    this.#isStopping = true;
  }

  stop(): void {
    this.#stopped.abort();
  }

  async #replay(runs: Iterable<SuspendedRun>): Promise<void> {
    for (const run of runs) {
      if (this.#isStopping) return;
      await this.#send(run, this.#stopped.signal);
    }
  }
}
