// Builds the response to a committed submission: the new task, or the existing task that it duplicates.
import { QueueError } from "../../contract/errors.js";
import type { Task, TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskResult } from "../../gen/mesh/v1/task_service.js";
import { openedTask } from "../../security/encryption/opened.js";
import { NO_SEALS, type Seals } from "../../security/encryption/seals.js";
import { isUnserved } from "../redis/errors.js";
import type { AssignmentTable } from "../state/assignment-table.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import type { DefinitionCache } from "../state/definition-cache.js";
import { isAlike, taskFromLog } from "../task/task-from-log.js";
import type { Known, Proposed, ReadableRedis, SubmissionReader } from "./known-tasks.js";

const RETRY_AFTER_MS = 1_000;

export interface SubmissionResponsesParts {
  /** Every entry up to its applied index is committed. */
  readonly committedLog: { appliedIndex(): number };
  readonly table: AssignmentTable;
  readonly definitions: DefinitionCache;
  readonly reader: Pick<SubmissionReader, "reflecting" | "getTask">;
  readonly progress: ReadableRedis;
  readonly now: () => number;
  readonly seals?: Seals | undefined;
}

export class SubmissionResponses {
  readonly #parts: SubmissionResponsesParts;

  constructor(parts: SubmissionResponsesParts) {
    this.#parts = parts;
  }

  /**
   * The result for a task that this submission created. Undefined if it resolved, or may have resolved, to
   * another task.
   * @param brief tracks earlier results if the caller requested brief responses
   */
  ofOwn(
    { definition, position }: { readonly definition: TaskDefinition; readonly position: number },
    { index, decided }: Proposed,
    brief: LikeTasks | undefined,
  ): SubmitTaskResult | undefined {
    const { id } = definition;
    if ((decided.get(id) ?? id) !== id) return undefined;
    const { table, now } = this.#parts;
    const running = table.get(id);
    const like = brief?.responseFor(definition, running, position);
    if (like !== undefined) return like;
    const task = taskFromLog(definition, running, now());
    if (brief?.withoutData === true) task.data = "";
    return { outcome: { $case: "submitted", value: { task, created: true, index } } };
  }

  /**
   * The result for a submission whose unique key another task holds.
   * @throws QueueError if the outcome is unknown
   */
  async ofDecided(
    definition: TaskDefinition,
    { index, decided }: Proposed,
  ): Promise<SubmitTaskResult> {
    const id = taskDecided(definition.id, decided);
    return this.#ofOther(definition, index, {
      id,
      definition: undefined,
      isStored: definition.adoptsDuplicate === true,
    });
  }

  /**
   * The result for a task that already exists.
   * @param isResend the caller only missed the first response, which the log can reproduce
   * @throws QueueError "gone", "redis_unavailable", "outcome_unknown"
   */
  async ofKnown(asked: TaskDefinition, known: Known, isResend: boolean): Promise<SubmitTaskResult> {
    const { id, definition, isStored, committed } = known;
    const itsOwn = await committed;
    const standsFor = taskDecided(id, itsOwn?.decided);
    // A task that was committed earlier is covered by the current applied index.
    const index = itsOwn?.index ?? this.#parts.committedLog.appliedIndex();
    if (isResend && standsFor === asked.id && definition !== undefined) {
      const task = this.#fromLog(definition);
      return { outcome: { $case: "submitted", value: { task, created: false, index } } };
    }
    return this.#ofOther(asked, index, {
      id: standsFor,
      definition: standsFor === id ? definition : undefined,
      isStored: isStored === true,
    });
  }

  /**
   * The result for a task created by another submission, or by an earlier one with the same ID.
   *
   * @param index an index by which the task is committed
   */
  async #ofOther(
    asked: TaskDefinition,
    index: number,
    known: Pick<Known, "id" | "definition" | "isStored">,
  ): Promise<SubmitTaskResult> {
    const { definitions } = this.#parts;
    const stored = await this.#storedOrGone(known);
    // A task's record is written before its key and removed only after it finishes, so a missing record means
    // that it is gone.
    if (stored === undefined && (known.isStored || definitions.hasEnded(known.id))) {
      throw new QueueError(
        "gone",
        `this was already submitted as task ${known.id}, which has finished and been removed; use another key to run it again`,
        { field: asked.id === known.id ? "id" : "idempotencyKey" },
      );
    }
    const fromLog = known.definition && this.#fromLog(known.definition);
    const task = stored === "away" || stored === undefined ? fromLog : stored;
    if (task === undefined || (stored === "away" && definitions.hasEnded(known.id))) {
      throw new QueueError("redis_unavailable", "the task exists but is not visible in Redis", {
        retryAfterMs: RETRY_AFTER_MS,
      });
    }
    return { outcome: { $case: "submitted", value: { task, created: false, index } } };
  }

  #fromLog(definition: TaskDefinition): Task {
    const { table, now, seals = NO_SEALS } = this.#parts;
    return openedTask(taskFromLog(definition, table.get(definition.id), now()), seals);
  }

  /** Reads a task from Redis. A task that finished in the log counts as gone only once Redis has caught up. */
  async #storedOrGone({ id, isStored }: Pick<Known, "id" | "isStored">) {
    const { definitions, progress, committedLog } = this.#parts;
    const stored = await this.#stored(id);
    if (stored !== undefined || isStored === true || !definitions.hasEnded(id)) return stored;
    const isReached = await progress.reached(committedLog.appliedIndex());
    return isReached ? this.#stored(id) : "away";
  }

  async #stored(id: string): Promise<Task | undefined | "away"> {
    const { reader, progress } = this.#parts;
    try {
      return await reader.reflecting(progress.readableIndex(), () => reader.getTask(id));
    } catch (error) {
      if (!isUnserved(error)) throw error;
      return "away";
    }
  }
}

/**
 * The ID of the task that a submission resolved to.
 * @throws QueueError if that is unknown
 */
function taskDecided(id: string, decided: Proposed["decided"] | undefined): string {
  const task = decided?.get(id) ?? id;
  if (typeof task !== "string") throw task;
  return task;
}

// Brief responses. The first of several similar tasks in a call is returned in full. The rest refer to it,
// because the caller already knows what it sent.

/** Limits the cost of searching for a similar task. Further kinds are returned in full. */
const MAX_KINDS = 16;

interface Kind {
  readonly first: TaskDefinition;
  /** Undefined if the task is not running. */
  readonly running: RunningTask | undefined;
  readonly answer: SubmitTaskResult;
}

export class LikeTasks {
  readonly #kinds: Kind[] = [];

  constructor(readonly withoutData = false) {}

  /**
   * Returns a reference to a similar task. Undefined for the first of its kind, which must be returned in full.
   * @param position the position of this task's result
   */
  responseFor(
    task: TaskDefinition,
    running: RunningTask | undefined,
    position: number,
  ): SubmitTaskResult | undefined {
    for (const kind of this.#kinds) {
      if (isSameRun(kind.running, running) && isAlike(kind.first, task)) return kind.answer;
    }
    if (this.#kinds.length < MAX_KINDS) {
      const answer: SubmitTaskResult = { outcome: { $case: "like", value: position } };
      this.#kinds.push({ first: task, running, answer });
    }
    return undefined;
  }
}

/**
 * Compares assignments. Tasks assigned as they are submitted share an entry, but may run on different nodes.
 */
function isSameRun(one: RunningTask | undefined, other: RunningTask | undefined): boolean {
  return (
    one?.fence === other?.fence &&
    one?.nodeId === other?.nodeId &&
    one?.assignedAtMs === other?.assignedAtMs &&
    one?.assignment.attempt === other?.assignment.attempt
  );
}
