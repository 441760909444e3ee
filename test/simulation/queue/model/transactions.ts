// The reference model of one transaction's conditions and changes.
import { TaskState } from "../../../../src/gen/mesh/v1/task.js";
import {
  type Change,
  type Condition,
  type EachChange,
  type EditChange,
  type Parentage,
  type Placement,
  type SetChange,
  type SubmitChange,
  type TaskRef,
  type TrimChange,
  type VariableRef,
  OnChildFailure,
} from "../../../../src/gen/mesh/v1/transaction.js";
import { precedes } from "./start-order.js";
import { type Task, type Tasks, type Variable, variableName } from "./tasks.js";

const BASE_32 = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const STATES = {
  scheduled: TaskState.DELAYED,
  pending: TaskState.PENDING,
  running: TaskState.RUNNING,
  completed: TaskState.COMPLETED,
  dead: TaskState.DEAD,
  cancelled: TaskState.CANCELLED,
};

export function stateOf({ park, status }: Task): TaskState {
  if (park === undefined) return STATES[status];
  return park.forChildren ? TaskState.WAITING_FOR_CHILDREN : TaskState.PARKED;
}

export class ModelTransaction {
  number = 0;
  /** The tags of its reports. */
  readonly tags: number[] = [];
  #current: Task | undefined;

  constructor(
    readonly tasks: Tasks,
    readonly queue: string,
  ) {}

  /** A revision matches unless the model knows of a later change. */
  readonly holds = ({ kind, negated }: Condition): boolean => negated !== this.#matches(kind);

  apply(changes: readonly Change[]): void {
    for (const { kind } of changes) {
      if (kind?.$case !== "branch") this.#change(kind);
      else if (kind.value.conditions.every(this.holds)) {
        this.apply(kind.value.changes);
        if (kind.value.exits) return;
      }
    }
  }

  /** Whether any branch increments a variable that is not a counter. */
  incrementsText(changes: readonly Change[]): boolean {
    return changes.some(({ kind }) => {
      if (kind?.$case === "branch") return this.incrementsText(kind.value.changes);
      if (kind?.$case !== "increment") return false;
      const name = variableName(kind.value.queue || this.queue, "", kind.value.key);
      return Number.isNaN(Number(this.tasks.variable(name)?.text ?? 0));
    });
  }

  #matches(kind: Condition["kind"]): boolean {
    if (kind === undefined) return false;
    if (kind.$case === "anyTask") return this.#listed(kind.value.states).length > 0;
    if (kind.$case === "variable") {
      const { atLeast, permanent, linksTo } = kind.value;
      const found = this.tasks.variable(this.#nameOf(kind.value.variable));
      return (
        found !== undefined &&
        (atLeast === undefined || Number(found.text) >= atLeast) &&
        (!permanent || found.untilMs === Infinity) &&
        (linksTo === undefined || found.text === linksTo)
      );
    }
    const { blocked, otherParentThan, revision = Infinity, started, maxStamp } = kind.value;
    const task = this.#find(kind.value.task);
    return (
      task !== undefined &&
      task.changed.index <= revision &&
      (started !== true || task.fence > 0) &&
      (maxStamp === undefined || (task.stamp ?? Infinity) <= maxStamp) &&
      (kind.value.ranked !== true || task.rank > 0) &&
      (kind.value.related !== true ||
        this.tasks.where(({ link }) => link?.parent === task).length > 0 ||
        task.link !== undefined) &&
      (!blocked || this.tasks.blockersOf(task) > 0) &&
      (!otherParentThan ||
        (task.link !== undefined && task.link.parent !== this.#find(otherParentThan)))
    );
  }

  #change(kind: Exclude<Change["kind"], { $case: "branch" }>): void {
    const { tasks } = this;
    switch (kind?.$case) {
      case "submit":
        this.#submit(kind.value);
        return;
      case "edit":
        this.#edit(kind.value);
        return;
      case "cancel": {
        const task = this.#find(kind.value);
        if (task?.isWaiting === true && !task.steps.isRollingBack) tasks.finish(task, "cancelled");
        return;
      }
      case "delete":
        this.#delete(this.#find(kind.value.task), kind.value.cascades);
        return;
      case "each":
        this.#each(kind.value);
        return;
      case "trim":
        this.#trim(kind.value);
        return;
      case "set":
        this.#set(kind.value);
        return;
      case "increment": {
        const { queue, key, amount, ttlMs = Infinity } = kind.value;
        const name = variableName(queue || this.queue, "", key);
        const { text = "0", untilMs = tasks.nowMs + ttlMs } = tasks.variable(name) ?? {};
        if (Number.isNaN(Number(text))) return;
        this.number = Number(text) + (amount || 1);
        tasks.variables.set(name, { text: String(this.number), untilMs });
        return;
      }
      case "report":
        this.tags.push(kind.value.tag);
        return;
      case "publish":
      case undefined:
    }
  }

  /** The workload's queues fit in one page. */
  #each({
    state,
    minRank,
    maxRank = Infinity,
    beforeMs = Infinity,
    reversed,
    total,
    type,
    changes,
  }: EachChange): void {
    const isPending = state === TaskState.PENDING;
    const timeOf = (task: Task): number => (task.isFinished ? task.finishedAtMs : task.runAtMs);
    const range = this.#listed([state])
      .filter((task) =>
        isPending ? task.rank >= minRank && task.rank <= maxRank : timeOf(task) < beforeMs,
      )
      .sort((a, b) =>
        isPending
          ? precedes(a, b)
            ? -1
            : 1
          : timeOf(a) - timeOf(b) || a.changed.tick - b.changed.tick,
      );
    if (reversed) range.reverse();
    for (const task of range.slice(0, total)) {
      this.#current = task;
      if (this.tasks.byId.get(task.id) === task && ["", task.definition.type].includes(type))
        this.apply(changes);
    }
    this.#current = undefined;
  }

  #submit({
    task: logged,
    numbered,
    externalId,
    rank,
    placement,
    parentage,
    stamp,
  }: SubmitChange): void {
    if (logged?.$case !== "definition") return;
    const task = this.tasks.submit(logged.value, this.#idOf(logged.value.id, numbered));
    if (typeof task === "string") return;
    [task.externalId, task.rank] = [numbered ? String(this.number) : externalId, rank];
    task.stamp = stamp;
    this.tasks.byExternalId.set(`${task.definition.queue} ${task.externalId}`, task);
    if (placement) this.#place(task, placement);
    if (parentage) this.#attach(task, parentage);
    if (task.status === "dead" && task.link !== undefined)
      task.link.blocks = task.link.onFailure === OnChildFailure.UNSPECIFIED;
  }

  #edit({
    task: ref,
    data,
    priority,
    externalId,
    rank,
    placement,
    parentage,
    detaches,
  }: EditChange): void {
    const { tasks } = this;
    const task = this.#find(ref);
    if (task === undefined) return;
    if (task.status !== "running")
      [task.data, task.priority] = [data ?? task.data, priority ?? task.priority];
    task.externalId ??= externalId;
    if (task.externalId === undefined) return;
    if (rank !== undefined && rank !== task.rank)
      tasks.place(task, "back", {
        cause: task.status === "running" ? "ranked while running" : undefined,
      });
    task.rank = rank ?? task.rank;
    if (detaches) tasks.wakeAfterRemoval(tasks.detach(task));
    if (parentage) this.#attach(task, parentage);
    if (placement === undefined || task.status === "running") return;
    if (placement.kind?.$case === "release") {
      task.park &&= { ...task.park, held: false };
      if (tasks.mayUnpark(task)) tasks.unpark(task);
      return;
    }
    const { attempts } = task;
    if (task.isFinished && !tasks.revive(task)) return;
    if (this.#current !== undefined) task.attempts = attempts;
    this.#place(task, placement);
  }

  #place(task: Task, { kind }: Placement): void {
    const { tasks } = this;
    if (kind?.$case === "runAtMs") {
      tasks.move(task, "scheduled", kind.value);
      return;
    }
    if (kind?.$case === "finished") {
      const { atMs, outcome } = kind.value;
      const status = outcome?.$case ?? "dead";
      task[status === "dead" ? "error" : "result"] = outcome?.value ?? "";
      tasks.finishNow(task, status, Math.min(atMs, tasks.nowMs));
      return;
    }
    if (kind?.$case !== "park") {
      tasks.move(task, "pending", tasks.nowMs);
      if (kind?.$case === "sortKey") tasks.place(task, "sorted", { sortKey: kind.value });
      else tasks.place(task, kind?.value === true ? "front" : "back");
      return;
    }
    tasks.move(task, "scheduled", tasks.nowMs);
    task.park = kind.value;
  }

  #attach(task: Task, parentage: Parentage): void {
    const parent = this.#find(parentage.parent);
    if (parent?.externalId === undefined || parent === task || parent === task.link?.parent) return;
    this.tasks.wakeAfterRemoval(this.tasks.detach(task));
    task.link = { ...parentage, parent, blocks: true };
    if (task.isFinished && task.status !== "dead") this.tasks.reportToParent(task);
  }

  #delete(task: Task | undefined, cascades: boolean): void {
    if (task === undefined || task.status === "running") return;
    const parent = this.tasks.detach(task);
    if (task.isFinished || !task.steps.hasUndos) this.tasks.remove(task);
    else if (!task.steps.isRollingBack) this.tasks.finish(task, "cancelled");
    if (cascades && parent?.definition.queue === task.definition.queue) this.#delete(parent, true);
    else this.tasks.wakeAfterRemoval(parent);
  }

  #trim({ state, keep = Infinity, ageMs = Infinity }: TrimChange): void {
    const newestFirst = this.#listed([state]).sort(
      (a, b) => b.finishedAtMs - a.finishedAtMs || b.changed.tick - a.changed.tick,
    );
    for (const [position, task] of newestFirst.entries())
      if (position >= keep || task.finishedAtMs + ageMs <= this.tasks.nowMs)
        this.#delete(task, false);
  }

  #set({ variable, value, ttlMs = Infinity, keepsTtl }: SetChange): void {
    const { tasks } = this;
    const name = this.#nameOf(variable);
    if (name === "") return;
    const untilMs = (keepsTtl ? tasks.variable(name)?.untilMs : undefined) ?? tasks.nowMs + ttlMs;
    if (value === undefined) tasks.variables.delete(name);
    else if (value.$case === "link") {
      const task = this.#find(value.value);
      const link = task
        ? { text: task.externalId ?? "", linkedId: task.id }
        : this.#linkOf(value.value);
      if (link !== undefined) tasks.variables.set(name, { ...link, untilMs });
    } else tasks.variables.set(name, { text: String(value.value), untilMs });
  }

  #listed(states: readonly TaskState[]): Task[] {
    return this.tasks.where(
      (task) =>
        task.externalId !== undefined &&
        task.definition.queue === this.queue &&
        states.includes(stateOf(task)),
    );
  }

  #find(ref: TaskRef | undefined): Task | undefined {
    if (ref === undefined) return undefined;
    const inQueue = this.tasks.where(
      ({ definition }) => definition.queue === (ref.queue || this.queue),
    );
    const keyed = inQueue.filter(
      ({ definition }) => ref.uniqueKey !== "" && definition.uniqueKey === ref.uniqueKey,
    );
    const holder = keyed.find((task) => !task.isFinished) ?? keyed.at(-1);
    const isCurrent = ref.id + ref.uniqueKey + ref.link === "";
    const id = isCurrent
      ? this.#current?.id
      : (this.#linkOf(ref)?.linkedId ?? holder?.id ?? this.#idOf(ref.id, ref.numbered));
    return inQueue.find(
      (task) => task.id === id && (ref.states.length === 0 || ref.states.includes(stateOf(task))),
    );
  }

  #linkOf({ queue, link }: TaskRef): Variable | undefined {
    return this.tasks.variable(variableName(queue || this.queue, "", link));
  }

  #idOf(id: string, isNumbered: boolean): string {
    if (!isNumbered) return id;
    const digits = this.number
      .toString(32)
      .replace(/./g, (digit) => BASE_32.charAt(parseInt(digit, 32)));
    return id.slice(0, 16) + digits.padStart(10, "0");
  }

  /** "" if its owner does not exist. */
  #nameOf(ref: VariableRef | undefined): string {
    if (ref?.owner === undefined) return variableName(ref?.queue || this.queue, "", ref?.key ?? "");
    const owner = this.#find(ref.owner);
    return owner ? variableName(owner.definition.queue, owner.id, ref.key) : "";
  }
}
