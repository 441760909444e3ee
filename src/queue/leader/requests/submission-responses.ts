// Builds the response to a committed submission: the new task, or the existing task that it duplicates.
import { QueueError } from "../../../contract/errors.js";
import type { Task, TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskResult } from "../../../gen/mesh/v1/task_service.js";
import { decryptTask } from "../../../security/encryption/decrypt.js";
import { EMPTY_KEYRING, type Keyring } from "../../../security/encryption/keyring.js";
import { isRedisFailure } from "../../redis/errors.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { RunningTask } from "../../../contract/worker-protocol.js";
import type { DefinitionCache } from "../../state/definition-cache.js";
import { hasSameSharedFields, taskFromLog } from "../../task/task-from-log.js";
import type {
  ExistingTask,
  CommitResult,
  ReadableRedis,
  SubmissionReader,
} from "./deduplicator.js";

const RETRY_AFTER_MS = 1_000;

export interface SubmissionResponsesParts {
  /** Every entry up to its applied index is committed. */
  readonly committedLog: { appliedIndex(): number };
  readonly table: AssignmentTable;
  readonly definitions: DefinitionCache;
  readonly reader: Pick<SubmissionReader, "readAtIndex" | "getTask">;
  readonly progress: ReadableRedis;
  readonly now: () => number;
  readonly keyring?: Keyring | undefined;
}

export class SubmissionResponses {
  readonly #parts: SubmissionResponsesParts;

  constructor(parts: SubmissionResponsesParts) {
    this.#parts = parts;
  }

  /**
   * The result for a task that this submission created. Undefined if it resolved, or may have resolved, to
   * another task.
   * @param similarTasks tracks earlier results if the caller requested brief responses
   */
  forCreated(
    { definition, position }: { readonly definition: TaskDefinition; readonly position: number },
    { index, resolvedIds }: CommitResult,
    similarTasks: SimilarTasks | undefined,
  ): SubmitTaskResult | undefined {
    const { id } = definition;
    if ((resolvedIds.get(id) ?? id) !== id) return undefined;
    const { table, now } = this.#parts;
    const running = table.get(id);
    const reference = similarTasks?.responseFor(definition, running, position);
    if (reference !== undefined) return reference;
    const task = taskFromLog(definition, running, now());
    if (similarTasks?.withoutData === true) task.data = "";
    return { outcome: { $case: "submitted", value: { task, created: true, index } } };
  }

  /**
   * The result for a submission whose unique key another task holds.
   * @throws QueueError if the outcome is unknown
   */
  async forKeyConflict(
    definition: TaskDefinition,
    { index, resolvedIds }: CommitResult,
  ): Promise<SubmitTaskResult> {
    const id = resolvedIdOf(definition.id, resolvedIds);
    const isMerged = definition.debounce !== undefined && definition.idempotencyKey === "";
    return this.#forExisting(
      definition,
      index,
      { id, definition: undefined, isStored: true },
      isMerged,
    );
  }

  /**
   * The result for a task that already exists.
   * If `isResend`, the caller only missed the first response. The log can reproduce a brief one.
   * @throws QueueError "gone", "redis_unavailable", "outcome_unknown"
   */
  async forDuplicate(
    submitted: TaskDefinition,
    existing: ExistingTask,
    { isResend, isBrief }: { readonly isResend: boolean; readonly isBrief: boolean },
  ): Promise<SubmitTaskResult> {
    const { id, definition, isStored, committed } = existing;
    const commit = await committed;
    const resolvedId = resolvedIdOf(id, commit?.resolvedIds);
    // A task that was committed earlier is covered by the current applied index.
    const index = commit?.index ?? this.#parts.committedLog.appliedIndex();
    const isOwn = isResend && resolvedId === submitted.id;
    if (isOwn && isBrief && definition !== undefined) {
      const task = this.#fromLog(definition);
      return { outcome: { $case: "submitted", value: { task, created: false, index } } };
    }
    return this.#forExisting(
      submitted,
      index,
      {
        id: resolvedId,
        definition: resolvedId === id ? definition : undefined,
        isStored: isStored === true,
      },
      isOwn,
    );
  }

  /**
   * The result for a task created by another submission, or by an earlier one with the same ID.
   *
   * @param index an index by which the task is committed
   * @param isOwn this very submission created the task or was merged into it, so it succeeds even without a record
   */
  async #forExisting(
    submitted: TaskDefinition,
    index: number,
    existing: Pick<ExistingTask, "id" | "definition" | "isStored">,
    isOwn: boolean,
  ): Promise<SubmitTaskResult> {
    const { definitions } = this.#parts;
    const stored = await this.#readAfterCatchUp(existing);
    // A task's record is written before its key and removed only after it finishes, so a missing record means
    // that the task was removed.
    if (stored === undefined && (existing.isStored || definitions.hasFinished(existing.id))) {
      if (isOwn) {
        const task = taskFromLog({ ...submitted, id: existing.id }, undefined, this.#parts.now());
        return { outcome: { $case: "submitted", value: { task, created: false, index } } };
      }
      throw goneError(submitted.id === existing.id ? "id" : "idempotencyKey");
    }
    const fromLog = existing.definition && this.#fromLog(existing.definition);
    const task = stored === "unavailable" || stored === undefined ? fromLog : stored;
    if (task === undefined || (stored === "unavailable" && definitions.hasFinished(existing.id))) {
      throw new QueueError("redis_unavailable", "the task exists but is not visible in Redis", {
        retryAfterMs: RETRY_AFTER_MS,
      });
    }
    return { outcome: { $case: "submitted", value: { task, created: false, index } } };
  }

  #fromLog(definition: TaskDefinition): Task {
    const { table, now, keyring = EMPTY_KEYRING } = this.#parts;
    return decryptTask(taskFromLog(definition, table.get(definition.id), now()), keyring);
  }

  /**
   * Reads a task from Redis. A task that finished in the log counts as removed only once Redis has caught up.
   */
  async #readAfterCatchUp({ id, isStored }: Pick<ExistingTask, "id" | "isStored">) {
    const { definitions, progress, committedLog } = this.#parts;
    const stored = await this.#read(id);
    if (stored !== undefined || isStored === true || !definitions.hasFinished(id)) return stored;
    const isReached = await progress.reached(committedLog.appliedIndex());
    return isReached ? this.#read(id) : "unavailable";
  }

  async #read(id: string): Promise<Task | undefined | "unavailable"> {
    const { reader, progress } = this.#parts;
    try {
      return await reader.readAtIndex(progress.readableIndex(), () => reader.getTask(id));
    } catch (error) {
      if (!isRedisFailure(error)) throw error;
      return "unavailable";
    }
  }
}

/** It does not name the task, whose owner is no longer known. */
function goneError(field: string): QueueError {
  const message = `this ${field} was already used for a task that has finished and been removed; use another one to run it again`;
  return new QueueError("gone", message, { field });
}

/**
 * The ID of the task that a submission resolved to.
 * @throws QueueError if that is unknown
 */
function resolvedIdOf(id: string, resolvedIds: CommitResult["resolvedIds"] | undefined): string {
  const task = resolvedIds?.get(id) ?? id;
  if (typeof task !== "string") throw task;
  return task;
}

// Brief responses. The first of several similar tasks in a call is returned in full. The rest refer to it,
// because the caller already knows what it sent.

/** Limits the cost of searching for a similar task. Tasks of further groups are returned in full. */
const MAX_GROUPS = 16;

interface Group {
  readonly first: TaskDefinition;
  /** Undefined if the task is not running. */
  readonly running: RunningTask | undefined;
  readonly response: SubmitTaskResult;
}

export class SimilarTasks {
  readonly #groups: Group[] = [];

  constructor(readonly withoutData = false) {}

  /**
   * Returns a reference to a similar task. Undefined for the first of its group, which must be returned in full.
   * @param position the position of this task's result
   */
  responseFor(
    task: TaskDefinition,
    running: RunningTask | undefined,
    position: number,
  ): SubmitTaskResult | undefined {
    for (const group of this.#groups) {
      if (isSameAssignment(group.running, running) && hasSameSharedFields(group.first, task))
        return group.response;
    }
    if (this.#groups.length < MAX_GROUPS) {
      const response: SubmitTaskResult = { outcome: { $case: "like", value: position } };
      this.#groups.push({ first: task, running, response });
    }
    return undefined;
  }
}

/**
 * Compares assignments. Tasks assigned as they are submitted share an entry, but may run on different nodes.
 */
function isSameAssignment(a: RunningTask | undefined, b: RunningTask | undefined): boolean {
  return (
    a?.fence === b?.fence &&
    a?.nodeId === b?.nodeId &&
    a?.assignedAtMs === b?.assignedAtMs &&
    a?.assignment.attempt === b?.assignment.attempt
  );
}
