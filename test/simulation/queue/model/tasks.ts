// The state of the reference model, and the life cycle of a task. The model shares only message types with the queue.
import type { Suspension } from "../../../../src/gen/mesh/v1/steps.js";
import {
  KeyScope,
  OnDependencyFailure,
  type TaskDefinition,
} from "../../../../src/gen/mesh/v1/task.js";
import {
  OnChildFailure,
  type Parentage,
  type Park,
} from "../../../../src/gen/mesh/v1/transaction.js";
import type { Place } from "./start-order.js";
import { Steps } from "./steps.js";

export type Status = "scheduled" | "pending" | "running" | "completed" | "dead" | "cancelled";

export interface Variable {
  readonly text: string;
  readonly untilMs: number;
  readonly linkedId?: string | undefined;
}

export class Task {
  status: Status = "scheduled";
  data: string;
  priority: number;
  runAtMs: number;
  deadlineAtMs: number;
  attempts = 0;
  /** The number of runs that have started. */
  runs = 0;
  fence = 0;
  workerId = "";
  result = "";
  error = "";
  finishedAtMs = 0;
  /** When its status last changed, as a log index and as a position among all changes. */
  changed = { index: 0, tick: 0 };
  wasRetried = false;
  /** Whether a later task has newer data for its debounce key. */
  isSuperseded = false;
  waitsFor: Task[] = [];
  /** Whether the next Settle command after it finishes updates its dependents. */
  isAwaited = false;
  parent: Task | undefined;
  readonly children = new Set<Task>();
  /** The holders of unique keys that its child submissions resolved to, by the ID of the submission. */
  readonly adopted = new Map<string, string>();
  /** Set by a cancellation with descendants, which also cancels late children. */
  closed: "itself" | "by ancestor" | undefined;
  suspension: (Suspension & { mayWake?: boolean }) | undefined;
  /** It has died in an ordered queue. */
  holdsKey = false;
  /** It may have yielded its key, and the leader learns of its death only from Redis. */
  diedAwaitingChildren = false;
  /** It was cancelled because its parent had failed. */
  isOrphaned = false;
  /** The leader could know of its latest failure before Redis did. */
  hasForeseenFailure = false;
  readonly steps = new Steps();
  /** What its latest rollback restores. */
  beforeRollback = { status: "dead" as Status, attempts: 0, error: "" };
  // The rest applies to listed tasks.
  externalId: string | undefined;
  rank = 0;
  stamp: number | undefined;
  /** It lasts while the task is pending or running. */
  place: Place = { end: "back", index: 0, tick: 0 };
  park: Park | undefined;
  link: (Omit<Parentage, "parent"> & { readonly parent: Task; blocks: boolean }) | undefined;

  constructor(
    readonly id: string,
    readonly definition: TaskDefinition,
    readonly index: number,
  ) {
    const { data, priority, runAtMs, createdAtMs, deadlineMs } = definition;
    [this.data, this.priority, this.runAtMs] = [data, priority, runAtMs];
    this.deadlineAtMs = deadlineMs === 0 ? Infinity : createdAtMs + deadlineMs;
  }

  get hasFailed(): boolean {
    return this.status === "dead" || this.status === "cancelled";
  }

  get isFinished(): boolean {
    return this.hasFailed || this.status === "completed";
  }

  get isWaiting(): boolean {
    return this.status === "scheduled" || this.status === "pending";
  }

  /** Its parent's failure must cancel it. An operator can still retry it alone. */
  get isDoomed(): boolean {
    const isBound = this.definition.onParentFailure !== undefined;
    return isBound && this.parent?.hasFailed === true && !this.isFinished && !this.wasRetried;
  }

  get needsSuccess(): boolean {
    const { debounce, onDependencyFailure } = this.definition;
    return debounce === undefined && onDependencyFailure !== OnDependencyFailure.RUN;
  }

  /** Includes the tasks that it has adopted, but not those that its descendants have. */
  get descendants(): Task[] {
    const branchOf = (task: Task): Task[] => [
      task,
      ...[...task.children].filter(({ parent }) => parent === task).flatMap(branchOf),
    ];
    return [...this.children].flatMap(branchOf);
  }

  isDue(nowMs: number): boolean {
    if (this.status !== "scheduled") return this.status === "pending";
    return this.runAtMs <= nowMs && this.waitsFor.length === 0 && this.park === undefined;
  }
}

export const variableName = (queue: string, taskId: string, key: string): string =>
  `${queue}|${taskId}|${key}`;

function exclusiveKey({ debounce, uniqueKey, keyScope, queue, type }: TaskDefinition): string {
  if (debounce !== undefined) return `debounce ${queue} ${type} ${debounce.key}`;
  const scope = keyScope === KeyScope.QUEUE ? `queue ${queue}` : `type ${type}`;
  return uniqueKey && `unique ${keyScope === undefined ? "" : scope} ${uniqueKey}`;
}

export class Tasks {
  /** In submission order. */
  readonly byId = new Map<string, Task>();
  readonly variables = new Map<string, Variable>();
  readonly idempotencyKeys = new Map<string, string>();
  /** Every ID that has had a task. */
  readonly created = new Set<string>();
  /** The newest task that was submitted with each "<queue> <external ID>", even if it has been removed. */
  readonly byExternalId = new Map<string, Task>();
  readonly #merged = new Map<string, string>();
  index = 0;
  nowMs = 0;
  /** Counts the changes of status and place. */
  tick = 0;
  /** What applies to the failures of the current command. */
  circumstances = { orderedQueues: [] as readonly string[], isForeseen: false };
  /** Called for each task that dies. */
  onDeath: (task: Task) => void = () => undefined;

  where(matches: (task: Task) => boolean): Task[] {
    const found = [];
    for (const task of this.byId.values()) if (matches(task)) found.push(task);
    return found;
  }

  variable(name: string): Variable | undefined {
    const variable = this.variables.get(name);
    return variable !== undefined && variable.untilMs > this.nowMs ? variable : undefined;
  }

  /** The newest unfinished task with the same unique or debounce key. */
  keyHolder(definition: TaskDefinition): Task | undefined {
    return this.#withKey(definition).findLast((task) => !task.isFinished);
  }

  /** Returns the new task, or the ID of the one that the submission matches. */
  submit(definition: TaskDefinition, id = definition.id): Task | string {
    const { idempotencyKey } = definition;
    const repeated = this.byId.has(id) ? id : this.idempotencyKeys.get(idempotencyKey);
    if (repeated !== undefined) return repeated;
    const matched = definition.matchedId ?? this.#match(definition);
    if (idempotencyKey !== "") this.idempotencyKeys.set(idempotencyKey, matched ?? id);
    return matched ?? this.#create(new Task(id, definition, this.index));
  }

  move(task: Task, status: Status, runAtMs = task.runAtMs): void {
    if (status === "pending" && task.status !== "pending" && task.status !== "running")
      this.place(task, "back");
    const changed = { index: this.index, tick: (this.tick += 1) };
    Object.assign(task, { status, runAtMs, changed, suspension: undefined, park: undefined });
  }

  place(task: Task, end: Place["end"], details?: Pick<Place, "sortKey" | "cause">): void {
    task.place = { end, ...details, index: this.index, tick: (this.tick += 1) };
  }

  promote(): void {
    const due = this.where((task) => task.status === "scheduled" && task.isDue(this.nowMs));
    due.sort((a, b) => a.runAtMs - b.runAtMs || (a.id < b.id ? -1 : 1));
    for (const task of due) this.move(task, "pending");
  }

  /** Makes a task pending if nothing delays it, and scheduled otherwise. */
  schedule(task: Task, runAtMs = task.runAtMs): void {
    const isReady = runAtMs <= this.nowMs && task.waitsFor.length === 0;
    this.move(task, isReady ? "pending" : "scheduled", runAtMs);
  }

  /** Finishes a task, or starts its rollback. */
  finish(task: Task, status: Status, atMs = this.nowMs): void {
    const { steps, attempts, error } = task;
    if (status === "completed" || !steps.hasUndos || steps.isRollingBack) {
      this.finishNow(task, status, atMs);
      return;
    }
    task.beforeRollback = { status, attempts, error };
    Object.assign(task, { attempts: 0, deadlineAtMs: Infinity, waitsFor: [] });
    for (const event of task.suspension?.events ?? []) {
      const [, childId] = event.split("taskmesh:child:");
      if (childId !== undefined) steps.mark("invoked", this.index, childId);
    }
    steps.mark("rollback", this.index);
    this.schedule(task, this.nowMs);
  }

  finishRollback(task: Task): void {
    const { status, ...restored } = task.beforeRollback;
    Object.assign(task, restored);
    task.steps.mark("rolled-back", this.index);
    this.finishNow(task, status);
  }

  finishNow(task: Task, status: Status, atMs = this.nowMs): void {
    task.diedAwaitingChildren = task.suspension?.children === true;
    this.move(task, status);
    [task.finishedAtMs, task.waitsFor] = [atMs, []];
    const { orderedQueues, isForeseen } = this.circumstances;
    const { queue, concurrencyKey } = task.definition;
    task.hasForeseenFailure = isForeseen;
    task.holdsKey =
      status === "dead" && concurrencyKey !== undefined && orderedQueues.includes(queue);
    if (status === "dead") this.onDeath(task);
    for (const parent of this.where(({ children }) => children.has(task)))
      this.wakeForChildren(parent);
    this.reportToParent(task);
  }

  wakeForChildren(task: Task): void {
    const { children, descendants, failFast, events = [], childIds = [] } = task.suspension ?? {};
    if ((children !== true && childIds.length === 0) || descendants === true) return;
    const finished = [...task.children].filter((child) => child.isFinished);
    if (
      finished.length === task.children.size ||
      (failFast === true && finished.some(({ hasFailed }) => hasFailed)) ||
      finished.some(({ id }) => childIds.includes(id) || events.includes(`taskmesh:child:${id}`))
    )
      this.schedule(task, this.nowMs);
  }

  /** Makes a finished task pending, unless another has its key. */
  revive(task: Task, isRewound = false): boolean {
    const isOutdated = task.isSuperseded && (isRewound || !task.steps.isRollingBack);
    if (isOutdated || this.keyHolder(task.definition) !== undefined) return false;
    if (task.link !== undefined && this.variables.delete(outcomeName(task)))
      task.link.blocks = true;
    Object.assign(task, {
      attempts: 0,
      result: "",
      error: "",
      deadlineAtMs: Infinity,
      closed: task.steps.isRollingBack ? task.closed : undefined,
      wasRetried: true,
      holdsKey: false,
      isOrphaned: false,
    });
    task.isAwaited ||= this.where(({ waitsFor }) => waitsFor.includes(task)).length > 0;
    this.schedule(task, this.nowMs);
    return true;
  }

  waitFor(task: Task, dependencies: readonly Task[]): void {
    task.waitsFor = dependencies.filter(
      (one) => !one.isFinished || (one.hasFailed && task.needsSuccess),
    );
    for (const one of dependencies) one.isAwaited ||= !one.isFinished;
    this.schedule(task);
  }

  dependenciesOf({ definition }: Task): Task[] {
    return definition.after.flatMap((id) => this.byId.get(id) ?? []);
  }

  settle(): void {
    const [finished] = this.where((task) => task.isFinished && task.isAwaited);
    if (finished === undefined) return;
    finished.isAwaited = false;
    for (const task of this.where(({ waitsFor }) => waitsFor.includes(finished))) {
      task.waitsFor = task.waitsFor.filter((other) => other !== finished);
      if (finished.hasFailed && task.needsSuccess) this.finish(task, "cancelled");
      else this.schedule(task);
    }
    this.settle();
  }

  /** Whether a later task waits behind this dead one in its ordered key. */
  blocksOthers(task: Task): boolean {
    if (!task.holdsKey) return false;
    const { queue, concurrencyKey } = task.definition;
    const ofKey = this.where(
      ({ definition }) =>
        definition.queue === queue && definition.concurrencyKey === concurrencyKey,
    );
    return ofKey.slice(ofKey.indexOf(task)).some((other) => !other.isFinished);
  }

  /** Whether an unfinished parent or dependent may still read the task's outcome. */
  isNeeded(task: Task): boolean {
    const needs = (other: Task): boolean =>
      other.children.has(task) || other.definition.after.includes(task.id);
    return this.where((other) => !other.isFinished && needs(other)).length > 0;
  }

  remove(task: Task): void {
    this.wakeAfterRemoval(this.detach(task));
    this.byId.delete(task.id);
    for (const child of this.where(({ link }) => link?.parent === task)) child.link = undefined;
    const prefix = variableName(task.definition.queue, task.id, "");
    for (const name of this.variables.keys())
      if (name.startsWith(prefix)) this.variables.delete(name);
  }

  blockersOf(task: Task): number {
    return this.where(({ link }) => link?.parent === task && link.blocks).length;
  }

  mayUnpark(task: Task): boolean {
    return task.park?.held === false && this.blockersOf(task) === 0;
  }

  unpark(task: Task): void {
    const { delayMs = 0, front = true } = task.park ?? {};
    this.schedule(task, this.nowMs + delayMs);
    this.place(task, front && task.rank === 0 ? "front" : "back", { cause: "woken" });
  }

  /** Returns the parent if this was the last child that blocked it. */
  detach(task: Task): Task | undefined {
    const { link } = task;
    task.link = undefined;
    return link?.blocks === true && this.mayUnpark(link.parent) ? link.parent : undefined;
  }

  wakeAfterRemoval(parent: Task | undefined): void {
    if (parent?.park?.front === true) [parent.rank, parent.park] = [0, undefined];
    if (parent !== undefined) this.unpark(parent);
  }

  reportToParent(task: Task): void {
    const { link, hasFailed } = task;
    if (link?.blocks !== true) return;
    const { parent, onFailure } = link;
    if (task.status === "dead" && onFailure === OnChildFailure.UNSPECIFIED) return;
    link.blocks = false;
    const name = outcomeName(task);
    if (name !== "")
      this.variables.set(name, { text: hasFailed ? task.error : task.result, untilMs: Infinity });
    const wakes =
      onFailure === OnChildFailure.START ||
      (onFailure === OnChildFailure.WAKE && parent.park !== undefined);
    if (this.mayUnpark(parent) || (hasFailed && wakes && parent.status === "scheduled"))
      this.unpark(parent);
  }

  #withKey(definition: TaskDefinition): Task[] {
    const key = exclusiveKey(definition);
    return key === "" ? [] : this.where((task) => exclusiveKey(task.definition) === key);
  }

  #parentOf({ parent }: TaskDefinition): Task | undefined {
    const task = this.byId.get(parent);
    return task?.status === "completed" ? undefined : task;
  }

  #match(definition: TaskDefinition): string | undefined {
    const { id, debounce, data, runAtMs } = definition;
    const [holder, parent] = [this.keyHolder(definition), this.#parentOf(definition)];
    const earlier = this.#merged.get(id) ?? parent?.adopted.get(id);
    if (earlier !== undefined || holder === undefined) return earlier;
    if (debounce === undefined) {
      parent?.children.add(holder);
      parent?.adopted.set(id, holder.id);
      return holder.id;
    }
    if (holder.runs > 0) return undefined;
    holder.data = data;
    if (holder.status === "scheduled") this.schedule(holder, runAtMs);
    this.#merged.set(id, holder.id);
    return holder.id;
  }

  #create(task: Task): Task {
    const { definition } = task;
    const previous = definition.debounce && this.keyHolder(definition);
    if (definition.debounce)
      for (const older of this.#withKey(definition)) older.isSuperseded = true;
    this.byId.set(task.id, task);
    this.created.add(task.id);
    task.parent = this.#parentOf(definition);
    task.parent?.children.add(task);
    const dependencies = previous ? [previous] : this.dependenciesOf(task);
    this.waitFor(task, dependencies);
    // A closed task runs only to roll back, and its undos may submit children.
    const isFromUndo = task.parent?.status === "running" && definition.placement?.late !== true;
    if (task.parent?.closed !== undefined && !isFromUndo) task.closed = "by ancestor";
    const lacksResult =
      dependencies.length < definition.after.length || dependencies.some((one) => one.hasFailed);
    task.isOrphaned = task.isDoomed;
    if (task.closed !== undefined || task.isOrphaned || (lacksResult && task.needsSuccess))
      this.finish(task, "cancelled");
    return task;
  }
}

/** The variable of the parent that receives a finished child's outcome, or "". */
function outcomeName({ link, hasFailed, externalId = "" }: Task): string {
  if (link === undefined) return "";
  const key = (hasFailed ? link.errorKey : link.resultKey).replace("\u0001", externalId);
  return key && variableName(link.parent.definition.queue, link.parent.id, key);
}
