// Buffers commands for the next log entry. Proposals that arrive during a write join the next batch (group
// commit).
import { QueueError } from "../../../contract/errors.js";
import type {
  Command,
  Finish,
  FireScheduleCommand,
  OperateCommand,
  PutScheduleCommand,
  Release,
} from "../../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Fire } from "../../schedules/schedule-clock.js";
import type { StepWrite } from "../../../gen/mesh/v1/steps.js";
import { errorLength } from "../../../contract/error-text.js";
import { SMALL_VALUE_BYTES } from "../../../contract/input/value-limits.js";

/** Limits per entry. Several entries must fit in one append message. */
const MAX_SUBMITS = 2_000;
const MAX_ATTEMPT_ENDS = 2_000;
const MAX_STEPS = 2_000;
/** The usual size of a fact, besides its names. */
const FACT_OVERHEAD = 64;
/** Client operations. */
const MAX_OPERATIONS = 2_000;
/** Schedule occurrences. */
const MAX_FIRES = 500;
/** Other commands. Their producers limit their size. */
const MAX_OTHER_COMMANDS = 16;
const MAX_TEXT_LENGTH = 512 * 1024;
/** Total length of the results and errors that may wait for an entry before assignment pauses. */
const MAX_WAITING_RESULT_LENGTH = 2 * MAX_TEXT_LENGTH;

/** The contents of one entry. */
export interface Outgoing {
  readonly submits: readonly TaskDefinition[];
  readonly steps: readonly StepWrite[];
  readonly finishes: readonly Finish[];
  readonly releases: readonly Release[];
  /** The schedule occurrences whose tasks are among `submits`. */
  readonly fires: readonly FireScheduleCommand[];
  /** Client operations. */
  readonly operations: readonly OperateCommand[];
  /** Other commands, passed through unchanged. */
  readonly others: readonly Command[];
  readonly waiting: readonly Resolvers[];
}

export const NO_COMMANDS: Outgoing = {
  submits: [],
  steps: [],
  finishes: [],
  releases: [],
  fires: [],
  operations: [],
  others: [],
  waiting: [],
};

/** Keeps the tasks of a submission in one entry, even if they exceed its usual limits. */
export interface WholeSubmit {
  /**
   * Called immediately before the tasks enter the log. No command precedes them in their entry. If it returns an
   * error, they are withdrawn and the submission rejects with it.
   */
  readonly check?: (() => Error | undefined) | undefined;
  /** Like `check`, for a condition that other submissions cannot change, so that they may precede the tasks. */
  readonly guard?: (() => Error | undefined) | undefined;
}

export class OutgoingCommands {
  readonly #submissions = new WaitingItems<TaskDefinition>();
  /** Submissions and steps are limited by `FlowController`. */
  readonly #steps = new WaitingItems<StepWrite>();
  /** Bounded by the mesh's slots, because each running attempt ends only once. */
  #finishes: Finish[] = [];
  #releases: Release[] = [];
  /** Limited by `Admission`. */
  #operations: Waiter<OperateCommand>[] = [];
  /** Each producer has its own limit, at most 256 at a time. */
  #others: Waiter<Command>[] = [];
  /** Bounded by the schedule clock. */
  #fires: Fire[] = [];

  get isEmpty(): boolean {
    return this.#finishes.length === 0 && this.#isEmptyExceptFinishes;
  }

  get hasOnlyFinishes(): boolean {
    return this.#finishes.length > 0 && this.#isEmptyExceptFinishes;
  }

  get #isEmptyExceptFinishes(): boolean {
    return (
      this.#submissions.count === 0 &&
      this.#steps.count === 0 &&
      this.#releases.length === 0 &&
      this.#operations.length === 0 &&
      this.#fires.length === 0 &&
      this.#others.length === 0
    );
  }

  /** Whether the next result needs an entry of its own. With a large call, it might not fit in one message. */
  get hasLargeResult(): boolean {
    const [first] = this.#finishes;
    return first !== undefined && finishLength(first) > SMALL_VALUE_BYTES;
  }

  /** Whether results arrive faster than the log accepts them. */
  get hasResultBacklog(): boolean {
    const totalLength = this.#finishes.reduce((sum, finish) => sum + finishLength(finish), 0);
    return totalLength > MAX_WAITING_RESULT_LENGTH;
  }

  /** The number of operations waiting for an entry. */
  get operationCount(): number {
    return this.#operations.length;
  }

  /** The number of schedule occurrences waiting for an entry. */
  get fireCount(): number {
    return this.#fires.length;
  }

  /** Resolves with the log index by which all of the tasks are committed. */
  submit(tasks: readonly TaskDefinition[], whole?: WholeSubmit): Promise<number> {
    return this.#submissions.add(tasks, whole);
  }

  /** Resolves with the log index by which all of the steps are committed. */
  recordSteps(steps: readonly StepWrite[]): Promise<number> {
    return this.#steps.add(steps);
  }

  operate(operate: OperateCommand): Promise<number> {
    return enqueueAndWait(this.#operations, operate);
  }

  addCommand(command: Command): Promise<number> {
    return enqueueAndWait(this.#others, command);
  }

  /** An occurrence is never split across entries. */
  fire(fires: readonly Fire[]): void {
    this.#fires.push(...fires);
  }

  dropFires(schedule: string): void {
    this.#fires = this.#fires.filter(({ command }) => command.name !== schedule);
  }

  finish(finish: Finish): void {
    this.#finishes.push(finish);
  }

  release(release: Release): void {
    this.#releases.push(release);
  }

  /**
   * Takes what fits in one entry, oldest first.
   *
   * @param maxSubmits maximum tasks submitted by clients
   */
  take(maxSubmits: number): Outgoing {
    if (this.hasLargeResult) return { ...NO_COMMANDS, finishes: this.#finishes.splice(0, 1) };
    const maxCount = Math.min(maxSubmits, MAX_SUBMITS);
    const submitted = this.#submissions.take(maxCount, MAX_TEXT_LENGTH, taskLength);
    const steps = this.#steps.take(MAX_STEPS, MAX_TEXT_LENGTH, stepLength);
    const fires = takeWithin(this.#fires, MAX_FIRES, ({ task }) => taskLength(task));
    const operations = this.#takeOperations();
    const others = this.#others.splice(0, MAX_OTHER_COMMANDS);
    return {
      submits: [...submitted.items, ...fires.map(({ task }) => task)],
      steps: steps.items,
      finishes: takeWithin(this.#finishes, MAX_ATTEMPT_ENDS, finishLength),
      releases: takeWithin(this.#releases, MAX_ATTEMPT_ENDS, releaseLength),
      operations: operations.map(({ value }) => value),
      fires: fires.map(({ command }) => command),
      others: others.map(({ value }) => value),
      waiting: [
        ...submitted.waiting,
        ...steps.waiting,
        ...[...operations, ...others].map(({ waiting }) => waiting),
      ],
    };
  }

  /** Rejects all waiting commands. */
  rejectAll(error: unknown): void {
    this.#submissions.rejectAll(error);
    this.#steps.rejectAll(error);
    const waiters = [...this.#operations, ...this.#others];
    for (const { waiting } of waiters) waiting.reject(error);
    this.#operations = [];
    this.#others = [];
    this.#fires = [];
    this.#finishes = [];
    this.#releases = [];
  }

  /**
   * An operation that changes a schedule waits for that schedule's buffered occurrences. Otherwise they would
   * run uncounted or after a pause.
   */
  #takeOperations(): Waiter<OperateCommand>[] {
    const firstBlocked = this.#operations.findIndex(({ value }) => {
      const names = schedulesChangedBy(value);
      return names.length > 0 && this.#fires.some(({ command }) => names.includes(command.name));
    });
    if (firstBlocked === 0) return [];
    const maxCount = firstBlocked < 0 ? MAX_OPERATIONS : Math.min(firstBlocked, MAX_OPERATIONS);
    return takeWithin(this.#operations, maxCount, ({ value }) => operationLength(value));
  }
}

/** The commands of an entry, in the order in which they are applied; assignments come last. */
export function commandsOf(outgoing: Outgoing): Command[] {
  const commands: Command[] = [];
  const { submits, steps, finishes, releases, fires, operations, others } = outgoing;
  if (submits.length > 0) {
    commands.push({ kind: { $case: "submit", value: { tasks: [...submits] } } });
  }
  if (steps.length > 0) {
    commands.push({ kind: { $case: "recordSteps", value: { steps: [...steps] } } });
  }
  if (finishes.length > 0) {
    commands.push({ kind: { $case: "finish", value: { outcomes: [...finishes] } } });
  }
  if (releases.length > 0) {
    commands.push({ kind: { $case: "release", value: { releases: [...releases] } } });
  }
  for (const value of fires) commands.push({ kind: { $case: "fireSchedule", value } });
  for (const value of operations) commands.push({ kind: { $case: "operate", value } });
  commands.push(...others);
  return commands;
}

function schedulesChangedBy({ command }: OperateCommand): readonly (string | undefined)[] {
  const kind = command?.kind;
  if (kind?.$case === "putSchedule") return [kind.value.schedule?.name];
  if (kind?.$case === "syncSchedules") {
    return [...kind.value.puts.map(({ schedule }) => schedule?.name), ...kind.value.deletedNames];
  }
  return kind?.$case === "pauseSchedule" ? [kind.value.name] : [];
}

/** Total length of the task's client-supplied fields. */
function taskLength(task: TaskDefinition): number {
  const { data, type, requires, idempotencyKey, traceparent, uniqueKey, after } = task;
  const scope = task.adoptsWithin?.queues ?? [];
  const names = [...requires, ...after, ...scope].reduce((sum, name) => sum + name.length, 0);
  const keys =
    idempotencyKey.length +
    uniqueKey.length +
    (task.concurrencyKey?.length ?? 0) +
    (task.debounce?.key.length ?? 0);
  return (
    data.length + type.length + names + keys + traceparent.length + (task.tracestate?.length ?? 0)
  );
}

export function stepLength({ taskId, name, value, eventId = "", fact }: StepWrite): number {
  const factLength = fact === undefined ? 0 : FACT_OVERHEAD + fact.name.length + fact.scope.length;
  return taskId.length + name.length + value.length + eventId.length + factLength;
}

function releaseLength({ suspension }: Release): number {
  if (suspension === undefined) return 0;
  const { sleeps, events, retries, childIds } = suspension;
  return [sleeps, events, retries, childIds].flat().join().length;
}

/** Length of what the handler returned or threw. */
function finishLength({ outcome }: Finish): number {
  if (outcome === undefined) return 0;
  if (outcome.$case === "completed") return outcome.value.length;
  return errorLength(outcome.value.error);
}

/** Total length of the operation's client-supplied fields. */
function operationLength({ operation, command, note }: OperateCommand): number {
  const baseLength =
    (operation?.id.length ?? 0) + (operation?.fingerprint.length ?? 0) + note.length;
  const kind = command?.kind;
  switch (kind?.$case) {
    case "cancel":
    case "retry":
    case "drop":
      return kind.value.taskIds.reduce((sum, id) => sum + id.length, baseLength);
    case "edit":
      return baseLength + (kind.value.data?.length ?? 0);
    case "putSchedule":
      return baseLength + scheduleLength(kind.value);
    case "syncSchedules":
      return kind.value.puts.reduce(
        (sum, put) => sum + scheduleLength(put),
        baseLength + kind.value.deletedNames.join().length,
      );
    default:
      return baseLength;
  }
}

function scheduleLength({ schedule }: PutScheduleCommand): number {
  if (schedule?.task === undefined) return 0;
  return schedule.name.length + schedule.cron.length + taskLength(schedule.task);
}

/** Takes the oldest items within `maxCount` and MAX_TEXT_LENGTH, but at least one. */
function takeWithin<T>(queue: T[], maxCount: number, lengthOf: (item: T) => number): T[] {
  let takenCount = 0;
  let totalLength = 0;
  for (const item of queue) {
    totalLength += lengthOf(item);
    if (takenCount > 0 && (takenCount >= maxCount || totalLength > MAX_TEXT_LENGTH)) break;
    takenCount += 1;
  }
  return queue.splice(0, takenCount);
}

// Tasks or steps wait for a log entry in arrival order. One call's items may span several entries, unless
// it is a `WholeSubmit`.

/** The items taken for one entry. */
export interface TakenItems<Item> {
  readonly items: readonly Item[];
  /** The callers whose last item was taken. */
  readonly waiting: readonly Resolvers[];
}

class WaitingItems<Item> {
  #calls: (Waiter<readonly Item[]> & { readonly whole: WholeSubmit | undefined })[] = [];
  /** How many of the oldest call's items are already in entries. */
  #takenCount = 0;
  #count = 0;

  /** The number of items, not calls. */
  get count(): number {
    return this.#count;
  }

  /** Resolves with the index of the entry that holds the last item, once all are committed. */
  add(items: readonly Item[], whole?: WholeSubmit): Promise<number> {
    this.#count += items.length;
    return new Promise((resolve, reject) => {
      this.#calls.push({ value: items, whole, waiting: { resolve, reject } });
    });
  }

  /**
   * Takes the oldest items, up to `maxCount` items and `maxLength` characters. The first item may exceed `maxLength`,
   * and a whole call that comes first may exceed both.
   *
   * @param lengthOf the length of an item's client-supplied fields
   */
  take(maxCount: number, maxLength: number, lengthOf: (item: Item) => number): TakenItems<Item> {
    const items: Item[] = [];
    const waiting: Resolvers[] = [];
    let totalLength = 0;
    let withdrawnCount = 0;
    for (const { value, whole, waiting: caller } of this.#calls) {
      if (whole !== undefined) {
        const mustBeFirst = whole.check !== undefined || items.length + value.length > maxCount;
        if (maxCount === 0 || (mustBeFirst && items.length > 0)) break;
        const length = value.reduce((sum, item) => sum + lengthOf(item), 0);
        if (totalLength + length > maxLength && items.length > 0) break;
        const error = whole.guard?.() ?? whole.check?.();
        if (error === undefined) {
          for (const item of value) items.push(item);
          totalLength += length;
          waiting.push(caller);
        } else {
          this.#count -= value.length;
          withdrawnCount += 1;
          caller.reject(error);
        }
        continue;
      }
      while (this.#takenCount < value.length && items.length < maxCount) {
        const item = value[this.#takenCount] as Item;
        totalLength += lengthOf(item);
        if (totalLength > maxLength && items.length > 0) break;
        items.push(item);
        this.#takenCount += 1;
      }
      if (this.#takenCount < value.length) break;
      waiting.push(caller);
      this.#takenCount = 0;
    }
    this.#calls.splice(0, waiting.length + withdrawnCount);
    this.#count -= items.length;
    return { items, waiting };
  }

  /** Rejects all waiting calls. The outcome of a partly proposed call is unknown. */
  rejectAll(error: unknown): void {
    const calls = this.#calls;
    const isPartlyProposed = this.#takenCount > 0;
    this.#calls = [];
    this.#takenCount = 0;
    this.#count = 0;
    for (const [position, { waiting }] of calls.entries()) {
      waiting.reject(position === 0 && isPartlyProposed ? partlyProposedError(error) : error);
    }
  }
}

function partlyProposedError(cause: unknown): QueueError {
  return new QueueError("outcome_unknown", "leadership was lost when some of the tasks were sent", {
    cause,
  });
}

/** A caller waiting for the index at which its command commits. */
export interface Resolvers {
  readonly resolve: (index: number) => void;
  readonly reject: (error: unknown) => void;
}

export interface Waiter<T> {
  readonly value: T;
  readonly waiting: Resolvers;
}

/** Enqueues `value`, and resolves with the index at which it commits. */
export function enqueueAndWait<T>(queue: Waiter<T>[], value: T): Promise<number> {
  return new Promise((resolve, reject) => {
    queue.push({ value, waiting: { resolve, reject } });
  });
}
