// Serves the mesh requests of running handlers, in both nodes and external workers. Temporary failures are
// retried, so that an election does not fail the attempt.
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import type { SubmitOptions } from "../../contract/task-types/index.js";
import type { RequestOf, ResponseOf } from "../../contract/operations.js";
import { MEMORY_RETRY_MS, WRITER_FIELD } from "../../contract/worker-protocol.js";
import { StepKind, type StepWrite } from "../../gen/mesh/v1/steps.js";
import type { AttemptChunks } from "../../gen/mesh/v1/stream_service.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { type RelatedResult, TaskRelation } from "../../gen/mesh/v1/task_family.js";
import type {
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
import { INTERNAL_CODE, problemFrom } from "../../rpc/transport/status.js";
import { RefusedError, invalidField } from "../../rpc/calls/client-errors.js";
import { submissionOf } from "../../rpc/calls/submission.js";
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import {
  type ChildRequest,
  type KnownChildList,
  type MeshResponse,
  type MeshRequest,
  ABORTED_RESPONSE,
  type RelatedPage,
  type RelatedRequest,
  type StoredResult,
} from "../attempts/mesh-requests.js";
import type { LateFact } from "../attempts/executor/handler-place.js";
import type { KnownChild, SyncWorkflowResponse } from "../../gen/mesh/v1/workflow.js";
import { MAX_VALUE_BYTES } from "../../contract/input/value-limits.js";

/** How long an internal error, which may be permanent, is retried. It also limits a late fact. */
const RETRY_FOR_MS = 30_000;
/** Maximum total JSON size of the results that a handler receives in one call. */
const MAX_RESULTS_BYTES = 4 * MAX_VALUE_BYTES;
/** Minimum delay between retries. */
const RETRY_MS = 200;
const RELATIONS = {
  children: TaskRelation.CHILDREN,
  descendants: TaskRelation.DESCENDANTS,
  dependencies: TaskRelation.DEPENDENCIES,
};

/** The mesh calls that handlers need. A rejected call throws QueueError or MeshRejection. */
export interface MeshAccess {
  submit(request: SubmitTaskRequest, signal: AbortSignal): Promise<SubmitTaskResponse>;
  /** A batch is shared, so no single attempt may abort it. */
  recordSteps(request: RequestOf<"recordSteps">): Promise<ResponseOf<"recordSteps">>;
  syncWorkflow(
    request: RequestOf<"syncWorkflow">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"syncWorkflow">>;
  listKnownChildren(
    request: RequestOf<"listKnownChildren">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listKnownChildren">>;
  listResults(
    request: RequestOf<"listTaskResults">,
    signal: AbortSignal,
  ): Promise<ResponseOf<"listTaskResults">>;
  /** It adds the operation. A repeated call only starts the block again. */
  blockLimit(request: RequestOf<"blockLimit">, signal: AbortSignal): Promise<unknown>;
  appendChunks(request: RequestOf<"appendChunks">, signal: AbortSignal): Promise<unknown>;
}

type RequestingTask = Pick<
  TaskAssignment,
  "taskId" | "fence" | "traceparent" | "tracestate" | "after" | "concurrencyKey"
>;

export class HandlerCalls {
  readonly #mesh: MeshAccess;
  readonly #steps: Batcher<StepWrite, undefined>;
  /** Log index of each attempt's newest child. A list that missed it would be incomplete. */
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
      const problem = error instanceof RefusedError ? error : toProblem(error);
      const { code, message, field = "" } = problem;
      const retryAfterMs = problem instanceof RefusedError ? 0 : problem.retryAfterMs;
      return { kind: "refused", code, message, field, retryAfterMs };
    }
  }

  /** Never rejects. The mesh refuses the fact if the task has moved on. */
  async recordLate(late: LateFact): Promise<void> {
    await this.#record(late, AbortSignal.timeout(RETRY_FOR_MS)).catch(() => undefined);
  }

  appendChunks(attempts: AttemptChunks[], signal: AbortSignal): Promise<unknown> {
    return withRetries(signal, () => this.#mesh.appendChunks({ attempts }, signal));
  }

  async #dispatch(
    task: RequestingTask,
    request: MeshRequest,
    signal: AbortSignal,
  ): Promise<MeshResponse> {
    switch (request.kind) {
      case "submit":
        return { kind: "submitted", id: await this.#submit(task, request, signal) };
      case "results":
        return { kind: "results", results: await this.#readResults(task, signal) };
      case "related":
        return this.#listRelated(task, request, signal);
      case "sync":
        return { kind: "synced", state: await this.#sync(task, request.isRefresh, signal) };
      case "children":
        return { kind: "children", ...(await this.#listKnownChildren(task, signal)) };
      case "block": {
        const { name, forMs } = request;
        await withRetries(signal, () => this.#mesh.blockLimit({ name, forMs }, signal));
        return { kind: "blocked" };
      }
      case "memory":
        return sleep(MEMORY_RETRY_MS, { kind: "waited" }, { signal });
      case "record": {
        const { fact, value } = request;
        await this.#record({ taskId: task.taskId, fence: task.fence, fact, value }, signal);
        return { kind: "recorded" };
      }
    }
  }

  #record({ taskId, fence, fact, value }: LateFact, signal: AbortSignal): Promise<void> {
    const write = { taskId, fence, kind: StepKind.FACT, name: "", value, fact };
    return withRetries(signal, async () => {
      const [failure] = await this.#steps.add([write]);
      if (failure !== undefined) throw failure.error;
    });
  }

  async #submit(parent: RequestingTask, child: ChildRequest, signal: AbortSignal): Promise<string> {
    const request = childSubmissionOf(parent, child);
    try {
      const { index, task } = await withRetries(signal, () => this.#mesh.submit(request, signal));
      this.#childIndexes.set(parent, Math.max(this.#minIndex(parent), index));
      return task?.id ?? request.id;
    } catch (error) {
      // If the task has been removed, an earlier attempt submitted it and it finished long ago.
      if (["gone", "not_found"].includes(toProblem(error).code)) return request.id;
      throw error;
    }
  }

  async #sync(
    { taskId: id, fence }: RequestingTask,
    isRefresh: boolean,
    signal: AbortSignal,
  ): Promise<SyncWorkflowResponse> {
    const read = (cursor: string): Promise<SyncWorkflowResponse> =>
      withRetries(signal, () => this.#mesh.syncWorkflow({ id, fence, cursor, isRefresh }, signal));
    const state = await read("");
    for (let page = state; page.nextCursor !== "";) {
      page = await read(page.nextCursor);
      state.calls = state.calls.concat(page.calls);
      state.events = state.events.concat(page.events);
    }
    return state;
  }

  async #listKnownChildren(
    { taskId: id, fence }: RequestingTask,
    signal: AbortSignal,
  ): Promise<KnownChildList> {
    const children: KnownChild[] = [];
    const shared: Record<string, string> = {};
    let cursor = "";
    do {
      const request = { id, fence, cursor };
      const page = await withRetries(signal, () => this.#mesh.listKnownChildren(request, signal));
      for (const child of page.children) children.push(child);
      Object.assign(shared, page.shared?.ids);
      cursor = page.nextCursor;
    } while (cursor !== "");
    return { children, shared };
  }

  #minIndex(task: RequestingTask): number {
    return this.#childIndexes.get(task) ?? task.fence;
  }

  async #readResults(task: RequestingTask, signal: AbortSignal): Promise<StoredResult[]> {
    const results: StoredResult[] = [];
    if (task.after.length === 0) return results;
    let remainingBytes = MAX_RESULTS_BYTES;
    let cursor = "";
    do {
      const page = await this.#listRelated(task, { relation: "dependencies", cursor }, signal);
      for (const { id, status, resultJson } of page.results) {
        const sizeBytes = Buffer.byteLength(resultJson);
        const isLeftOut = sizeBytes > remainingBytes;
        if (!isLeftOut) remainingBytes -= sizeBytes;
        results.push({ id, status, isLeftOut, resultJson: isLeftOut ? "" : resultJson });
      }
      cursor = page.nextCursor;
    } while (cursor !== "");
    return results;
  }

  async #listRelated(
    task: RequestingTask,
    { relation, cursor, maxIndex }: Omit<RelatedRequest, "kind">,
    signal: AbortSignal,
  ): Promise<RelatedPage> {
    const request = {
      id: task.taskId,
      relation: RELATIONS[relation],
      cursor,
      limit: 0,
      maxIndex,
      minIndex: this.#minIndex(task),
    };
    const page = await withRetries(signal, () => this.#mesh.listResults(request, signal));
    return { kind: "related", results: page.results.map(resultOf), nextCursor: page.nextCursor };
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

/** Retries for as long as the attempt lasts, because a handler must not act on an error that a replay would not get. */
async function withRetries<T>(signal: AbortSignal, call: () => Promise<T>): Promise<T> {
  const startedAtMs = performance.now();
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const problem = toProblem(error);
      const hasTime =
        problem.code !== INTERNAL_CODE || performance.now() - startedAtMs < RETRY_FOR_MS;
      const isTemporary = isTransient(problem) && problem.field !== WRITER_FIELD;
      if (!isTemporary || !hasTime) throw error;
      await sleep(Math.max(RETRY_MS, problem.retryAfterMs), undefined, { signal });
    }
  }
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
  { type, dataJson, optionsJson, id, origin, isInvoked, trace }: ChildRequest,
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
  return {
    ...request,
    id,
    origin,
    parent: parent.taskId,
    parentFence: parent.fence,
    requiresParentAttempt: isInvoked,
    acceptsUnknownType: isDefined,
  };
}

function toProblem(error: unknown): Problem {
  return error instanceof MeshRejection ? error.problem : problemFrom(error);
}
