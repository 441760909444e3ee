// Submits several tasks in one call, either independently or atomically.
import { POSITION_RULE, resolvePositions } from "../../contract/input/atomic-batch.js";
import { GatheredBatch } from "../../rpc/calls/atomic-batch.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import type { DataOf, SubmitOptions, TaskTypes } from "../../contract/task-types/index.js";
import type { TaskHandle } from "./task-handle.js";
import {
  atomicItemError,
  toClientError,
  invalidField,
  TaskmeshError,
  UnavailableError,
} from "../../rpc/calls/client-errors.js";
import { Delivery, type CallOptions, type OpenCall } from "./open-calls.js";
import { MAX_SUBMIT_BATCH } from "./fixed-limits.js";
import { FLAG, validateOptions, isArray, isObject } from "../../rpc/calls/option-rules.js";
import { needsRedis } from "../../rpc/calls/submission-lanes.js";

import { SUBMISSION_TIMEOUT_DETAIL, type TaskSubmitter } from "./task-submitter.js";

export type NameOf<Types extends TaskTypes> = keyof Types & string;

/** One task in a `submitMany` call. */
export type Submission<Types extends TaskTypes> = {
  [Name in NameOf<Types>]: SubmitOptions & {
    readonly type: Name;
    readonly data: DataOf<Types[Name]>;
  };
}[NameOf<Types>];

/** One task in an atomic `submitMany` call. */
export type AtomicSubmission<Types extends TaskTypes> = {
  [Name in NameOf<Types>]: Omit<SubmitOptions, "after"> & {
    readonly type: Name;
    readonly data: DataOf<Types[Name]>;
    /** Ids of tasks, or positions of earlier tasks in this call, that must finish first. */
    readonly after?: readonly (string | number)[] | undefined;
  };
}[NameOf<Types>];

export interface SubmitManyOptions extends CallOptions {
  /** Stores all of the tasks or none. */
  readonly atomic?: boolean | undefined;
}

/** The outcome of one submission. Each is accepted or rejected independently. */
export type SubmissionOutcome<Result = unknown> =
  | { readonly handle: TaskHandle<Result>; readonly error?: undefined }
  | { readonly handle?: undefined; readonly error: TaskmeshError };

export async function submitMany(
  submitter: TaskSubmitter,
  tasks: readonly AtomicSubmission<TaskTypes>[],
  { atomic, ...call }: SubmitManyOptions,
): Promise<SubmissionOutcome[]> {
  if (!isArray(tasks)) throw invalidField("tasks", "must be an array");
  validateOptions({ atomic: FLAG }, { atomic });
  if (atomic !== true)
    return submitEach(submitter, tasks as readonly Submission<TaskTypes>[], call);
  return submitter.calls.run(call, (openCall) => submitAtomic(submitter, tasks, openCall));
}

async function submitEach(
  submitter: TaskSubmitter,
  tasks: readonly Submission<TaskTypes>[],
  call: CallOptions,
): Promise<SubmissionOutcome[]> {
  const outcomes: SubmissionOutcome[] = [];
  const failedKeys = new Set<string | undefined>();
  for (let from = 0; from < tasks.length; from += MAX_SUBMIT_BATCH) {
    const batch = tasks.slice(from, from + MAX_SUBMIT_BATCH);
    const settled = await submitBatch(submitter, batch, call, failedKeys);
    for (const [index, task] of batch.entries()) {
      if (!(settled[index]?.error instanceof UnavailableError) || !isObject(task)) continue;
      failedKeys.add(submitter.keyOf(task.type, task));
    }
    failedKeys.delete(undefined);
    outcomes.push(...settled);
  }
  return outcomes;
}

/** The tasks share one timer. Those acknowledged before it expires keep their handles. */
async function submitBatch(
  submitter: TaskSubmitter,
  tasks: readonly Submission<TaskTypes>[],
  call: CallOptions,
  failedKeys: ReadonlySet<string | undefined>,
): Promise<SubmissionOutcome[]> {
  const deliveries: Delivery[] = [];
  const listNeedsRedis = tasks.some((task) => isObject(task) && needsRedis(task));
  const settled = tasks.map((): SubmissionOutcome | undefined => undefined);
  const tickets = tasks.map((task) =>
    isObject(task) ? submitter.reserveKeyOrder(task.type, task) : undefined,
  );
  const submitOne = async (
    task: Submission<TaskTypes>,
    index: number,
    openCall: OpenCall,
  ): Promise<SubmissionOutcome> => {
    try {
      if (!isObject(task)) throw invalidField("task", "must be an object with type and data");
      const { type, data, ...options } = task;
      if (failedKeys.has(submitter.keyOf(type, options)))
        return (settled[index] = skippedAfterKeyFailure());
      const delivery = (deliveries[index] = new Delivery(openCall, listNeedsRedis));
      const handle = await submitter.send(type, data, options, delivery, tickets[index]);
      return (settled[index] = { handle });
    } catch (error) {
      const isIntercepted = submitter.hasMiddleware && !openCall.aborted;
      return (settled[index] = isIntercepted ? interceptedOutcome(error) : failedOutcome(error));
    } finally {
      tickets[index]?.release();
    }
  };
  try {
    return await submitter.calls.run(
      call,
      (openCall) => Promise.all(tasks.map((task, index) => submitOne(task, index, openCall))),
      SUBMISSION_TIMEOUT_DETAIL,
    );
  } catch (error) {
    for (const ticket of tickets) ticket?.release();
    const failed = failedOutcome(error);
    return settled.map((outcome, index) => {
      const unsent = outcome === undefined ? deliveries[index]?.unsentError(error) : undefined;
      return outcome ?? (unsent === undefined ? failed : { error: unsent });
    });
  }
}

/** The batch is sent once every task has passed the middleware. */
function submitAtomic(
  submitter: TaskSubmitter,
  tasks: readonly AtomicSubmission<TaskTypes>[],
  openCall: OpenCall,
): Promise<SubmissionOutcome[]> {
  const ids = Array.from(tasks, () => submitter.mesh.newId());
  const batch = new GatheredBatch(tasks.length, (items) =>
    openCall.write((writer) =>
      submitter.mesh.submitAtomic(
        items.map((item, at) => (at === 0 ? { ...item, writer } : item)),
        openCall.limits,
      ),
    ),
  );
  const reject = (position: number, thrown: unknown): never => {
    if (!batch.isOpen(position)) throw thrown;
    const error = atomicItemError(position, interceptedOutcome(thrown).error);
    batch.fail(error);
    throw error;
  };
  const submitOne = async (id: string, position: number): Promise<SubmissionOutcome> => {
    const task = tasks[position];
    if (task === undefined || !isObject(task))
      throw invalidField("task", "must be an object with type and data");
    const { type, data, after, ...rest } = task;
    const resolved =
      after && isArray(after)
        ? resolvePositions<string>(after, position, ids)
        : (after as SubmitOptions["after"]);
    if (resolved === undefined && after !== undefined) throw invalidField("after", POSITION_RULE);
    const options = resolved === undefined ? rest : { ...rest, after: resolved };
    let failure: { readonly error: unknown } | undefined;
    const handle = await submitter.throughMiddleware(type, data, options, async (one) => {
      let request: SubmitTaskRequest;
      try {
        request = { ...(await submitter.requestOf(one)), id };
      } catch (error) {
        failure = { error };
        throw error;
      }
      return submitter.handleOf(request, await batch.add(position, request));
    });
    // Middleware may return a handle without submitting the task, but it cannot hide an invalid one.
    if (failure !== undefined && batch.isOpen(position)) throw failure.error;
    batch.skip(position);
    return { handle };
  };
  return Promise.all(
    ids.map((id, position) =>
      submitOne(id, position).catch((error: unknown) => reject(position, error)),
    ),
  );
}

/** Rethrows anything that is not the outcome of a task, such as the caller's abort reason. */
function failedOutcome(thrown: unknown): SubmissionOutcome {
  const error = toClientError(thrown);
  if (error instanceof TaskmeshError) return { error };
  throw error;
}

function skippedAfterKeyFailure(): SubmissionOutcome {
  const message = "not accepted: an earlier task with the same concurrencyKey failed temporarily";
  return { error: new UnavailableError("overloaded", message) };
}

/** Middleware that rejects one task must not hide the outcomes of the others. */
function interceptedOutcome(error: unknown): SubmissionOutcome {
  if (error instanceof TaskmeshError) return { error };
  return { error: invalidField("task", `was rejected by middleware: ${String(error)}`, error) };
}
