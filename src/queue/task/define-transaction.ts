// Validates a transaction and converts it to its form in the log. It also finds out what the leader must know before
// Redis has evaluated it, such as which queues it may take pending tasks from.
import { ulid } from "ulid";
import { QueueError, queueForbidden, requireThat } from "../../contract/errors.js";
import {
  checkType,
  defineEdit,
  defineTask,
  maxLargeDataBytesOf,
  type SubmissionDefaults,
} from "../../contract/input/define-task.js";
import { isName, isUlid, NAME_RULE } from "../../contract/input/identifiers.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import {
  NUMBERED_PREFIX_LENGTH,
  TRANSACTION_LIMITS as LIMITS,
} from "../../contract/input/transaction-limits.js";
import {
  MAX_JOB_DATA_BYTES,
  MAX_VALUE_BYTES,
  tooLargeRule,
} from "../../contract/input/value-limits.js";
import { checkText, VARIABLE_LIMITS } from "../../contract/input/variable-rules.js";
import { checkLimitPaths } from "../../contract/resources/queue.js";
import type { Finish, LoggedTransaction } from "../../gen/mesh/v1/command.js";
import { AttemptOutcome, type TaskDefinition, TaskState } from "../../gen/mesh/v1/task.js";
import {
  type AttemptEnd,
  type Change,
  type Condition,
  type EachChange,
  type EditChange,
  type Finished,
  OnChildFailure,
  type Parentage,
  type Placement,
  type SubmitChange,
  type TaskRef,
  type Transaction,
  type VariableRef,
} from "../../gen/mesh/v1/transaction.js";

const FINISHED_STATES = [TaskState.COMPLETED, TaskState.DEAD, TaskState.CANCELLED];
/** The changes that an `EachChange` may have. The others could make a small command store any amount of data. */
const REPEATABLE = new Set(["branch", "edit", "cancel", "delete", "publish", "report"]);
/** What a reset counts toward the limits of a call. The nodes store it as an operation. */
const RESET_ITEMS = 1_000;
const NUMBER_PADDING = "0000000000";

export interface TransactionContext {
  readonly nowMs: number;
  readonly defaults: SubmissionDefaults;
  /** The queues that the caller may access. Undefined for all. */
  readonly within: readonly string[] | undefined;
  /** Applies the leader's checks and additions to a new task. @throws QueueError */
  readonly completeTask: (task: TaskDefinition, acceptsUnknownType: boolean) => TaskDefinition;
}

/** A value that a client stores outside a submission. */
export interface Growth {
  readonly queue: string;
  /** Empty for a queue's variable. "?" if only Redis can resolve the task. */
  readonly taskId: string;
  /** Empty if the value is not a variable. */
  readonly key: string;
  readonly bytes: number;
}

/** What transactions may do, counting every branch. */
export class Footprint {
  submissions = 0;
  items = 0;
  bytes = 0;
  /** The queues that must not assign tasks until Redis has applied the transactions. */
  readonly closedQueues = new Set<string>();
  readonly growth: Growth[] = [];
}

/** Whether a reference selects one task by its full ID. */
export function isById({ id, numbered, uniqueKey, link }: TaskRef): boolean {
  return id !== "" && !numbered && uniqueKey === "" && link === "";
}

/** @throws QueueError "invalid_field" */
export function checkTaskRef(
  ref: TaskRef | undefined,
  field: string,
  hasCurrent = false,
): asserts ref is TaskRef {
  const { id = "", numbered = false, uniqueKey = "", link = "", states = [] } = ref ?? {};
  const selectsTask = id + uniqueKey + link !== "" || (hasCurrent && ref !== undefined);
  requireThat(selectsTask, field, "must have an id, a uniqueKey or a link");
  if (id !== "" && !isUlid(numbered ? id + NUMBER_PADDING : id)) throw invalidId(field, numbered);
  requireThat(uniqueKey.length + link.length <= LIMITS.keyLength, field, KEY_RULE);
  checkStates(states, field);
}

const KEY_RULE = `must have a key of 1 to ${LIMITS.keyLength} characters`;

function invalidId(field: string, isNumbered: boolean): QueueError {
  const rule = isNumbered ? `the first ${NUMBERED_PREFIX_LENGTH} characters of a ULID` : "a ULID";
  return new QueueError("invalid_field", `${field}.id must be ${rule}`, { field: `${field}.id` });
}

export function checkStates(states: readonly TaskState[], field: string): void {
  const isKnown = (state: TaskState): boolean =>
    state >= TaskState.DELAYED && state <= TaskState.PARKED;
  requireThat(states.every(isKnown), field, "has an unknown task state");
}

/**
 * Adds the transaction to `footprint`, even if it is invalid.
 * @throws QueueError "invalid_field", "forbidden", "unknown_type"
 */
export function defineTransaction(
  transaction: Transaction,
  context: TransactionContext,
  footprint: Footprint,
): LoggedTransaction {
  return new Definer(transaction, context, footprint).define();
}

class Definer {
  readonly #transaction: Transaction;
  readonly #context: TransactionContext;
  readonly #footprint: Footprint;
  #isInEach = false;

  constructor(transaction: Transaction, context: TransactionContext, footprint: Footprint) {
    this.#transaction = transaction;
    this.#context = context;
    this.#footprint = footprint;
  }

  define(): LoggedTransaction {
    const { queue, conditions, attempt, changes, ordered, resets } = this.#transaction;
    this.#checkQueue(queue);
    const isAlone = attempt === undefined || conditions.length === 0;
    requireThat(isAlone, "conditions", "cannot be combined with attempt: use a branch");
    if (resets !== undefined) this.#checkResets(resets);
    if (ordered || resets !== undefined) this.#footprint.closedQueues.add(queue);
    for (const condition of conditions) this.#checkCondition(condition);
    return {
      queue,
      conditions,
      ending: attempt && this.#defineEnding(attempt),
      changes: this.#defineChanges(changes, 0),
    };
  }

  /** Every node applies a reset, so nothing that only Redis knows may prevent the transaction. */
  #checkResets(paths: string): void {
    const { conditions, attempt } = this.#transaction;
    const isCertain = conditions.length === 0 && attempt === undefined;
    requireThat(isCertain, "resets", "cannot be combined with conditions or attempt");
    checkLimitPaths(paths, "resets");
    this.#footprint.items += RESET_ITEMS;
    this.#footprint.bytes += paths.length;
  }

  /** The leader fills in the times when it proposes the transaction. */
  #defineEnding({ taskId, fence, startedAtMs, outcome }: AttemptEnd): LoggedTransaction["ending"] {
    requireThat(isUlid(taskId), "attempt.taskId", "must be the id of a task");
    if (outcome === undefined) {
      const value = { taskId, fence, reason: AttemptOutcome.SUSPENDED, cause: "", runAtMs: 0 };
      return { $case: "release", value };
    }
    const finish = (result: Finish["outcome"]): LoggedTransaction["ending"] => ({
      $case: "finish",
      value: { taskId, fence, startedAtMs, finishedAtMs: 0, outcome: result },
    });
    if (outcome.$case === "completed") {
      const value = outcome.value || "null";
      this.#checkResult("attempt.completed", value);
      return finish({ $case: "completed", value });
    }
    const { name, message, stack } = outcome.value;
    const fits = Math.max(name.length, message.length, stack.length) <= LIMITS.errorLength;
    requireThat(fits, `attempt.${outcome.$case}`, ERROR_RULE);
    this.#footprint.bytes += name.length + message.length + stack.length;
    const value = { error: { name, message, stack }, timedOut: false, runAtMs: 0 };
    const $case = outcome.$case === "dead" ? "dead" : "retry";
    return finish({ $case, value });
  }

  #defineChanges(changes: readonly Change[], depth: number): Change[] {
    requireThat(
      depth <= LIMITS.branchDepth,
      "branch",
      `must be at most ${LIMITS.branchDepth} deep`,
    );
    this.#footprint.items += changes.length;
    return changes.map((change) => this.#defineChange(change, depth));
  }

  #defineChange(change: Change, depth: number): Change {
    const { kind } = change;
    if (this.#isInEach && !REPEATABLE.has(kind?.$case ?? ""))
      requireThat(false, "each.changes", `must be one of ${[...REPEATABLE].join(", ")}`);
    switch (kind?.$case) {
      case "each":
        return { kind: { $case: "each", value: this.#defineEach(kind.value, depth) } };
      case "branch": {
        const { conditions, changes, exits } = kind.value;
        for (const condition of conditions) this.#checkCondition(condition);
        const value = { conditions, changes: this.#defineChanges(changes, depth + 1), exits };
        return { kind: { $case: "branch", value } };
      }
      case "submit":
        return { kind: { $case: "submit", value: this.#defineSubmit(kind.value) } };
      case "edit":
        if (kind.value.data !== undefined)
          this.#grow(this.#transaction.queue, kind.value.task, "", kind.value.data);
        return { kind: { $case: "edit", value: this.#defineEdit(kind.value) } };
      case "cancel":
        this.#checkChangedTask(kind.value, "cancel");
        break;
      case "delete":
        this.#checkChangedTask(kind.value.task, "delete.task");
        break;
      case "trim": {
        const { state, limit, ageMs = 0 } = kind.value;
        requireThat(FINISHED_STATES.includes(state), "trim.state", "must be a finished state");
        const isInRange = limit >= 1 && limit <= LIMITS.trimmedTasks;
        requireThat(isInRange, "trim.limit", `must be 1 to ${LIMITS.trimmedTasks}`);
        requireThat(ageMs >= 0, "trim.ageMs", "must not be negative");
        break;
      }
      case "set": {
        const { variable, value, ttlMs } = kind.value;
        const queue = this.#checkVariable(variable, "set.variable");
        checkDuration(ttlMs, "set.ttlMs", 1);
        if (value !== undefined)
          this.#grow(
            queue,
            variable?.owner,
            variable?.key,
            value.$case === "text" ? value.value : "",
          );
        if (value?.$case === "text")
          this.#checkText("set.text", value.value, this.#maxVariableBytes);
        if (value?.$case === "link") this.#checkTask(value.value, "set.link");
        break;
      }
      case "increment": {
        const { queue, key, ttlMs } = kind.value;
        this.#grow(
          this.#checkVariable({ queue, key, owner: undefined }, "increment"),
          undefined,
          key,
        );
        checkDuration(ttlMs, "increment.ttlMs", 1);
        break;
      }
      case "publish": {
        const { queue, text, subject, withResult } = kind.value;
        this.#queueOf(queue);
        this.#checkText("publish.text", text);
        if (subject === undefined && !withResult) break;
        // A watcher of one queue must not see the results of another.
        const isOwn = this.#checkTask(subject, "publish.subject") === this.#queueOf(queue);
        requireThat(isOwn, "publish.subject", "must be a task of the notice's queue");
        break;
      }
      case "report":
        if (kind.value.task) this.#checkTask(kind.value.task, "report.task");
        if (kind.value.variable) this.#checkVariable(kind.value.variable, "report.variable");
        break;
      case undefined:
        requireThat(false, "changes", "has an item without a known kind");
    }
    return change;
  }

  #defineEach(each: EachChange, depth: number): EachChange {
    const { state, total = 1, limit, cursor, type, list } = each;
    requireThat(this.#transaction.attempt === undefined, "each", "cannot be combined with attempt");
    checkStates([state], "each.state");
    if (type !== "") checkType(type);
    requireThat(list === undefined || isName(list), "each.list", NAME_RULE);
    requireThat(total >= 1, "each.total", "must be positive");
    requireThat(
      limit >= 1 && limit <= LIMITS.queries,
      "each.limit",
      `must be 1 to ${LIMITS.queries}`,
    );
    const footprint = this.#footprint;
    const { items, bytes } = footprint;
    this.#isInEach = true;
    const changes = this.#defineChanges(each.changes, depth + 1);
    this.#isInEach = false;
    footprint.items = items + limit * Math.max(1, footprint.items - items);
    footprint.bytes = bytes + limit * (footprint.bytes - bytes) + cursor.length;
    return { ...each, changes };
  }

  #defineSubmit(submit: SubmitChange): SubmitChange {
    const { task, numbered, externalId, rank, placement, parentage } = submit;
    if (task?.$case !== "request") throw missing("submit.request");
    const request = task.value;
    const isPlain =
      request.after.length === 0 && request.parent === "" && request.deadlineMs === undefined;
    requireThat(isPlain, "submit.request", "cannot have after, parent or deadlineMs");
    requireThat(request.onDead === undefined, "submit.request", "cannot have onDead");
    requireThat(request.uses === undefined, "submit.request", "cannot use named limits");
    // The leader assigns an ordinary submission with such a key before Redis has seen the transactions ahead of it.
    const hasNoKey = request.idempotencyKey === "";
    requireThat(hasNoKey, "submit.request", "cannot have an idempotencyKey: use a session");
    const isListed = numbered || externalId !== undefined;
    const needsListing = rank > 0 || placement !== undefined || parentage !== undefined;
    requireThat(isListed || !needsListing, "submit.externalId", LISTING_RULE);
    const hasKey = request.concurrencyKey !== undefined || request.debounce !== undefined;
    requireThat(
      !isListed || !hasKey,
      "submit.request",
      "cannot have a concurrency or debounce key",
    );
    requireThat(placement?.kind?.$case !== "release", "submit.placement", "cannot be a release");
    const isFinished = placement?.kind?.$case === "finished";
    requireThat(!numbered || !isFinished, "submit.placement", "cannot finish a numbered task");
    this.#checkListing(submit, "submit");
    const { list } = submit;
    requireThat(
      list === undefined || (isListed && isName(list) && request.requires.includes(list)),
      "submit.list",
      `needs an externalId, must be one of the task's labels, and ${NAME_RULE}`,
    );

    const { nowMs, defaults, completeTask } = this.#context;
    const id = numbered ? request.id + NUMBER_PADDING : request.id || ulid(nowMs);
    if (!isUlid(id)) throw invalidId("submit.request", numbered);
    const queue = this.#queueOf(request.queue);
    const defined = defineTask({ ...request, queue, largeData: true }, id, nowMs, defaults);
    this.#footprint.submissions += 1;
    this.#footprint.bytes += Buffer.byteLength(defined.data);
    // Nodes may have cached a deleted task with this ID. They do not look up a listed or edited task by its ID.
    const marked = isListed || request.id === "" ? defined : { ...defined, edited: true };
    const value = completeTask(marked, request.acceptsUnknownType === true);
    return { ...submit, task: { $case: "definition", value } };
  }

  #defineEdit(edit: EditChange): EditChange {
    const { task, data, priority, externalId, rank, placement } = edit;
    const movesTask = (data ?? priority ?? externalId ?? rank ?? placement) !== undefined;
    if (movesTask) this.#checkChangedTask(task, "edit.task");
    else this.#checkTask(task, "edit.task");
    const isFinished = placement?.kind?.$case === "finished";
    requireThat(!isFinished, "edit.placement", "cannot finish a task: end its attempt");
    this.#checkListing(edit, "edit");
    if (data === undefined && priority === undefined) return edit;
    const isNamed = data === undefined || (task !== undefined && isById(task));
    requireThat(isNamed, "edit.task", "must have only an id if the edit has data");
    this.#footprint.bytes += Buffer.byteLength(data ?? "");
    const { nowMs, defaults } = this.#context;
    return {
      ...edit,
      data: defineEdit({ id: "", data, priority }, nowMs, maxLargeDataBytesOf(defaults)).data,
    };
  }

  #checkListing(
    { externalId, rank = 0, placement, parentage }: SubmitChange | EditChange,
    field: string,
  ): void {
    const { length } = externalId ?? " ";
    const isInRange = length >= 1 && length <= LIMITS.externalIdLength;
    requireThat(isInRange, `${field}.externalId`, EXTERNAL_ID_RULE);
    requireThat(rank <= LIMITS.rank, `${field}.rank`, RANK_RULE);
    this.#footprint.bytes += length;
    if (placement !== undefined) this.#checkPlacement(placement, `${field}.placement`);
    if (parentage !== undefined) this.#checkParentage(parentage, `${field}.parentage`);
  }

  #checkPlacement({ kind }: Placement, field: string): void {
    if (kind === undefined) throw missing(`${field}.kind`);
    if (kind.$case === "runAtMs") {
      requireThat(kind.value >= 0, `${field}.runAtMs`, "must not be negative");
      checkDuration(Math.max(0, kind.value - this.#context.nowMs), `${field}.runAtMs`, 0);
    } else if (kind.$case === "park") {
      checkDuration(kind.value.delayMs, `${field}.park.delayMs`, 0);
      this.#checkText(`${field}.park.notice`, kind.value.notice);
    } else if (kind.$case === "sortKey") {
      requireThat(kind.value.length <= LIMITS.externalIdLength, `${field}.sortKey`, SORT_KEY_RULE);
      this.#footprint.bytes += kind.value.length;
    } else if (kind.$case === "finished") this.#checkFinished(kind.value, `${field}.finished`);
  }

  #checkFinished({ atMs, outcome }: Finished, field: string): void {
    if (outcome === undefined) throw missing(`${field}.outcome`);
    requireThat(atMs > 0, `${field}.atMs`, "must be positive");
    if (outcome.$case === "dead") this.#checkText(`${field}.dead`, outcome.value);
    else this.#checkResult(`${field}.completed`, outcome.value);
  }

  #checkResult(field: string, json: string): void {
    const bytes = Buffer.byteLength(json);
    if (bytes > MAX_VALUE_BYTES) requireThat(false, field, tooLargeRule(bytes, MAX_VALUE_BYTES));
    this.#checkText(field, json, MAX_VALUE_BYTES);
    requireThat(jsonFaultOf(json) === undefined, field, "must be valid JSON text");
  }

  /** A variable may hold the data of a job, so an operator's limit on data applies, but not below the usual one. */
  get #maxVariableBytes(): number {
    const dataBytes = maxLargeDataBytesOf(this.#context.defaults);
    return Math.max(VARIABLE_LIMITS.valueBytes, Math.min(dataBytes, MAX_JOB_DATA_BYTES));
  }

  #checkParentage({ parent, resultKey, errorKey, onFailure }: Parentage, field: string): void {
    this.#checkTask(parent, `${field}.parent`);
    this.#footprint.bytes += resultKey.length + errorKey.length;
    requireThat(Math.max(resultKey.length, errorKey.length) <= LIMITS.keyLength, field, KEY_RULE);
    const repeatsId = [resultKey, errorKey].some((key) => key.split("\u0001").length > 2);
    requireThat(!repeatsId, field, "must have at most one U+0001 in each key");
    const isKnown = onFailure >= OnChildFailure.UNSPECIFIED && onFailure <= OnChildFailure.START;
    requireThat(isKnown, `${field}.onFailure`, "is unknown");
  }

  #checkCondition({ kind }: Condition): void {
    this.#footprint.items += 1;
    switch (kind?.$case) {
      case "task":
        this.#checkTask(kind.value.task, "condition.task");
        if (kind.value.otherParentThan)
          this.#checkTask(kind.value.otherParentThan, "condition.otherParentThan");
        return;
      case "variable": {
        const { variable, linksTo = "", prefixCount = 0 } = kind.value;
        this.#checkVariable(variable, "condition.variable");
        requireThat(prefixCount <= LIMITS.queries, "condition.prefixCount", COUNT_RULE);
        this.#footprint.items += prefixCount;
        this.#footprint.bytes += linksTo.length;
        return;
      }
      case "anyTask":
        checkStates(kind.value.states, "condition.anyTask");
        return;
      case undefined:
        throw missing("condition.kind");
    }
  }

  /** Returns the task's queue. */
  #checkTask(ref: TaskRef | undefined, field: string): string {
    checkTaskRef(ref, field, this.#isInEach);
    this.#footprint.bytes += ref.uniqueKey.length + ref.link.length;
    return this.#queueOf(ref.queue);
  }

  /** The leader may be about to assign a pending task, unless that is the one whose attempt ends here. */
  #checkChangedTask(ref: TaskRef | undefined, field: string): void {
    const queue = this.#checkTask(ref, field);
    if (ref === undefined || (isById(ref) && ref.id === this.#transaction.attempt?.taskId)) return;
    if (ref.states.length === 0 || ref.states.includes(TaskState.PENDING))
      this.#footprint.closedQueues.add(queue);
  }

  /** Returns the variable's queue. */
  #checkVariable(ref: VariableRef | undefined, field: string): string {
    if (ref === undefined) throw missing(field);
    requireThat(ref.key.length >= 1 && ref.key.length <= LIMITS.keyLength, field, KEY_RULE);
    this.#footprint.bytes += ref.key.length;
    return ref.owner ? this.#checkTask(ref.owner, `${field}.owner`) : this.#queueOf(ref.queue);
  }

  /** An attempt must be able to end, so its transaction is exempt from the limits on variables. */
  #grow(queue: string, task: TaskRef | undefined, key = "", text = ""): void {
    if (this.#transaction.attempt !== undefined) return;
    const taskId = task === undefined ? "" : task.id || "?";
    this.#footprint.growth.push({ queue, taskId, key, bytes: text.length });
  }

  #checkText(field: string, text: string, maxBytes: number = VARIABLE_LIMITS.valueBytes): void {
    checkText(field, text, maxBytes);
    this.#footprint.bytes += Buffer.byteLength(text);
  }

  #queueOf(name: string): string {
    if (name === "") return this.#transaction.queue;
    this.#checkQueue(name);
    return name;
  }

  #checkQueue(name: string): void {
    requireThat(isName(name), "queue", NAME_RULE);
    const { within } = this.#context;
    if (within === undefined || within.includes(name)) return;
    throw queueForbidden(`queue "${name}"`, within, "queue");
  }
}

const LISTING_RULE = "is required for a rank, a placement or a parentage";
const EXTERNAL_ID_RULE = `must have 1 to ${LIMITS.externalIdLength} characters`;
const SORT_KEY_RULE = `must have at most ${LIMITS.externalIdLength} characters`;
const ERROR_RULE = `must have at most ${LIMITS.errorLength} characters in each field`;
const COUNT_RULE = `must be at most ${LIMITS.queries}`;
const RANK_RULE = `must be at most ${LIMITS.rank}`;

function missing(field: string): QueueError {
  return new QueueError("invalid_field", `${field} is missing`, { field });
}

function checkDuration(ms: number | undefined, field: string, minMs: number): void {
  const { aheadMs } = SUBMISSION_LIMITS;
  if (ms !== undefined && (ms < minMs || ms > aheadMs))
    requireThat(false, field, `must be ${minMs} to ${aheadMs} ms from now`);
}
