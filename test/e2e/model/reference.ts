// A reference model of the queue's documented behaviour. It imports nothing from src, and has no clock:
// a time in a test is either so short that it passes, or so long that it never does.

export type Status = "scheduled" | "pending" | "running" | "completed" | "dead" | "cancelled";
/** How a run finishes. `timeout` waits to be aborted. */
export type RunOutcome = "complete" | "fail" | "reject" | "snooze" | "timeout";

/** A submission. Tasks are identified by their number, which is also their submission order. */
export interface Spec {
  readonly queue: string;
  readonly priority: number;
  readonly maxAttempts: number;
  readonly hasLongBackoff: boolean;
  readonly isDelayed: boolean;
  /** If set, no worker has the task's label. If `overdue`, the task also has a deadline that passes. */
  readonly unserved?: "forever" | "overdue" | undefined;
  readonly key?: string | undefined;
  readonly uniqueKey?: string | undefined;
  readonly idempotencyKey?: string | undefined;
  readonly debounceKey?: string | undefined;
  /** If true, the task is not retained once it has completed. */
  readonly isBrief?: boolean | undefined;
  readonly after: readonly number[];
  readonly onDependencyFailure: "cancel" | "run";
  /** How a run finishes once it has no more actions. If unset, the handler waits for instructions. */
  readonly autopilot?: RunOutcome | undefined;
}

/** A handler's durable call. A replay repeats all of them. */
export type Action =
  | { readonly kind: "step" | "sleep" }
  | { readonly kind: "children"; readonly descendants?: true }
  | { readonly kind: "event"; readonly name: string; readonly isRaced?: true }
  | { readonly kind: "child"; readonly spec: Spec; readonly n: number };

export interface Task {
  readonly n: number;
  spec: Spec;
  /** The version number in its data, if an edit or a debounced submission replaced the data. */
  version?: number;
  readonly parent: number | undefined;
  /** Includes tasks that it adopted through their unique key. */
  readonly children: number[];
  readonly actions: Action[];
  /** What each finished action returned. */
  readonly outcomes: unknown[];
  readonly events: Map<string, unknown>;
  autopilot: RunOutcome | undefined;
  phase: "waiting" | "running" | "completed" | "dead" | "cancelled";
  attempts: number;
  isDelayed: boolean;
  isSuspended: boolean;
  isRemoved: boolean;
  hasRun: boolean;
  waitsFor: number[];
  /** Undefined after a wait, which clears the error only if it suspends the task. */
  error: string | null | undefined;
  /** The dependency whose failure cancelled it. */
  failedDependency?: number;
  /**
   * Set by a cancellation with descendants. `by` is the root of that cancellation, and `isCascaded` is whether it
   * cascaded to this task.
   */
  closed?: { readonly by: number; readonly isCascaded: boolean };
}

/** Why an atomic batch was rejected. */
export interface Rejection {
  readonly status: number;
  readonly position: number;
}

export interface QueueRules {
  paused: boolean;
  concurrency?: number;
  keyConcurrency?: number;
  /** What remains of the burst of a rate limit that never refills. */
  startsLeft?: number;
  readonly isOrdered: boolean;
}

const ERRORS = { fail: "Boom", reject: "NonRetryableError", timeout: "timeout" };

export const isFinished = ({ phase }: Task): boolean => phase !== "waiting" && phase !== "running";
export const hasExclusiveKey = ({ spec }: Task): boolean =>
  (spec.uniqueKey ?? spec.debounceKey) !== undefined;
export const hasFailed = ({ phase }: Task): boolean => phase === "dead" || phase === "cancelled";

export class Reference {
  #state = {
    tasks: new Map<number, Task>(),
    queues: new Map<string, QueueRules>(),
    idempotencyKeys: new Map<string, number>(),
    /** Settings that do not affect tasks here, by the path that returns them. */
    settings: new Map<string, object>(),
    /** The variables that transactions have written, by key. */
    variables: new Map<string, string>(),
  };

  get queues(): Map<string, QueueRules> {
    return this.#state.queues;
  }

  get settings(): Map<string, object> {
    return this.#state.settings;
  }

  get variables(): Map<string, string> {
    return this.#state.variables;
  }

  /** Returns a function that restores the current state. */
  checkpoint(): () => void {
    const saved = structuredClone(this.#state);
    return () => void (this.#state = structuredClone(saved));
  }

  /** Oldest first. */
  tasks(matches: (task: Task) => boolean = () => true): Task[] {
    return this.tasksIncludingRemoved().filter((task) => !task.isRemoved && matches(task));
  }

  tasksIncludingRemoved(): Task[] {
    return [...this.#state.tasks.values()];
  }

  task(n: number): Task {
    const task = this.#state.tasks.get(n);
    if (task === undefined) throw new Error(`the model has no task ${n}`);
    return task;
  }

  status({ phase, isDelayed, isSuspended, waitsFor }: Task): Status {
    if (phase !== "waiting") return phase;
    return isDelayed || isSuspended || waitsFor.length > 0 ? "scheduled" : "pending";
  }

  childCounts({ children }: Pick<Task, "children">) {
    const count = (phase: string) => children.filter((n) => this.task(n).phase === phase).length;
    const [completed, dead, cancelled] = ["completed", "dead", "cancelled"].map(count);
    return { total: children.length, completed, dead, cancelled };
  }

  keyOwner(uniqueKey: string | undefined): Task | undefined {
    if (uniqueKey === undefined) return undefined;
    return this.tasks((task) => task.spec.uniqueKey === uniqueKey && !isFinished(task))[0];
  }

  /** Returns the expected HTTP status and the task in the response. */
  submit(n: number, spec: Spec, parent?: Task): { status: number; task?: Task } {
    const { tasks, idempotencyKeys } = this.#state;
    const repeated = tasks.get(idempotencyKeys.get(spec.idempotencyKey ?? "") ?? -1);
    if (repeated?.isRemoved === true) return { status: 410 };
    if (repeated !== undefined) return { status: 200, task: repeated };
    const after = spec.after.map((one) => this.task(one));
    const keyOwner = this.keyOwner(spec.uniqueKey);
    if (keyOwner === undefined && after.some(({ isRemoved }) => isRemoved)) return { status: 422 };
    if (parent?.children.includes(keyOwner?.n ?? n) === false)
      parent.children.push(keyOwner?.n ?? n);
    if (keyOwner !== undefined) return this.#match(spec, keyOwner);
    const task: Task = {
      ...{ n, spec, parent: parent?.n, children: [], actions: [], outcomes: [], events: new Map() },
      ...{ autopilot: spec.autopilot, phase: "waiting", attempts: 0, error: null },
      ...{ isDelayed: spec.isDelayed, isSuspended: false, isRemoved: false, hasRun: false },
      waitsFor: after.filter((one) => !isFinished(one)).map((one) => one.n),
    };
    tasks.set(n, task);
    if (spec.idempotencyKey !== undefined) idempotencyKeys.set(spec.idempotencyKey, n);
    const failed = spec.onDependencyFailure === "cancel" ? after.find(hasFailed) : undefined;
    if (failed !== undefined) this.#cancelDependent(task, failed);
    else if (spec.unserved === "overdue") this.#finish([task], "dead", "DeadlineExceeded");
    return { status: 201, task };
  }

  #match({ idempotencyKey }: Spec, task: Task): { status: number; task: Task } {
    if (idempotencyKey !== undefined) this.#state.idempotencyKeys.set(idempotencyKey, task.n);
    return { status: 200, task };
  }

  /**
   * Submits all items or none. An item's `after` may contain the numbers of earlier items.
   * @returns the task of each item, or the first rejection
   */
  submitAtomic(items: readonly (readonly [n: number, spec: Spec])[]): Task[] | Rejection {
    const trial = new Reference();
    trial.#state = structuredClone(this.#state);
    const outcome = trial.#submitInOrder(items);
    return Array.isArray(outcome) ? this.#submitInOrder(items) : outcome;
  }

  #submitInOrder(items: readonly (readonly [n: number, spec: Spec])[]): Task[] | Rejection {
    const resolved = new Map<number, Task>();
    for (const [position, [n, spec]] of items.entries()) {
      const after = [...new Set(spec.after.map((one) => resolved.get(one)?.n ?? one))];
      // An item keeps its unique key within the batch, even if a failed dependency cancels it.
      const holder = [...resolved.values()].find(
        (one) => resolved.has(one.n) && one.spec.uniqueKey === (spec.uniqueKey ?? null),
      );
      const { status, task } =
        holder !== undefined && !this.#state.idempotencyKeys.has(spec.idempotencyKey ?? "")
          ? this.#match(spec, holder)
          : this.submit(n, { ...spec, after });
      const matchesFailedTask = spec.after
        .flatMap((one) => resolved.get(one) ?? [])
        .some((one) => !resolved.has(one.n) && hasFailed(one));
      if (
        status !== 200 &&
        status !== 410 &&
        matchesFailedTask &&
        spec.onDependencyFailure === "cancel"
      )
        return { status: 409, position };
      if (task === undefined) return { status, position };
      resolved.set(n, task);
    }
    return [...resolved.values()];
  }

  /** The newest unfinished task of a debounce key. */
  newestDebounced({ debounceKey }: Spec): Task | undefined {
    if (debounceKey === undefined) return undefined;
    return this.tasks((task) => task.spec.debounceKey === debounceKey && !isFinished(task)).at(-1);
  }

  /** The tasks with newer data for its debounce key, including removed ones. */
  successors({ n, spec: { debounceKey } }: Task): Task[] {
    if (debounceKey === undefined) return [];
    return this.tasksIncludingRemoved().filter(
      (other) => other.n > n && other.spec.debounceKey === debounceKey,
    );
  }

  /** The task that a debounced submission would be merged into. */
  mergeTarget(spec: Spec): Task | undefined {
    const newest = this.newestDebounced(spec);
    return newest?.hasRun === false ? newest : undefined;
  }

  debounce(n: number, spec: Spec): Task {
    const [previous, target] = [this.newestDebounced(spec), this.mergeTarget(spec)];
    if (target !== undefined) {
      if (this.status(target) === "scheduled") target.isDelayed = spec.isDelayed;
      return Object.assign(target, { version: n });
    }
    this.submit(n, spec);
    return Object.assign(this.task(n), { waitsFor: previous === undefined ? [] : [previous.n] });
  }

  /** Returns the HTTP status. */
  edit(
    task: Task,
    changes: {
      version: number | undefined;
      priority: number | undefined;
      isDelayed: boolean | undefined;
    },
  ): number {
    const { version = task.version, priority = task.spec.priority, isDelayed } = changes;
    if (task.isRemoved) return 404;
    if (task.phase !== "waiting" || (task.isSuspended && isDelayed !== undefined)) return 409;
    if (changes.version !== undefined && !this.successors(task).every(isFinished)) return 409;
    Object.assign(task, {
      version,
      spec: { ...task.spec, priority },
      isDelayed: isDelayed ?? task.isDelayed,
    });
    return 200;
  }

  /** Whether the task waits for a time or another task, and not just for capacity. */
  isBlocked(task: Task): boolean {
    return this.status(task) === "scheduled" || (this.#head(task) ?? task) !== task;
  }

  /** The reason code that `why` reports if the task cannot start. Undefined if it must start. */
  obstacle(task: Task): string | undefined {
    const { queue, key, unserved } = task.spec;
    const { paused, concurrency = Infinity, keyConcurrency = Infinity } = this.#rules(task);
    const running = this.tasks((one) => one.phase === "running" && one.spec.queue === queue);
    const runningWithKey = running.filter(
      (one) => key !== undefined && one.spec.key === key,
    ).length;
    if (this.status(task) !== "pending") return this.status(task);
    if (paused) return "queue_paused";
    if (unserved !== undefined) return "no_node_with_labels";
    if (running.length >= concurrency) return "queue_concurrency";
    if (this.#rules(task).startsLeft === 0) return "queue_rate";
    if (this.isBlocked(task)) return "key_order";
    return runningWithKey >= (this.#rules(task).isOrdered ? 1 : keyConcurrency)
      ? "key_concurrency"
      : undefined;
  }

  /** Starts a run, or continues one after a wait that was already satisfied. */
  start(task: Task): void {
    const rules = this.#rules(task);
    if (rules.startsLeft !== undefined) rules.startsLeft -= 1;
    Object.assign(task, { phase: "running", attempts: task.attempts + 1, hasRun: true });
  }

  /** Stops the run without using an attempt. */
  release(task: Task): void {
    Object.assign(task, { phase: "waiting", attempts: task.attempts - 1 });
  }

  /** Applies the first execution of the handler's next call. */
  perform(task: Task, action: Action): void {
    if (action.kind === "child") {
      task.outcomes.push(this.submit(action.n, action.spec, task).task?.n);
    } else if (action.kind !== "step") {
      this.release(task);
      task.error = undefined;
      task.isSuspended = this.waitOutcome(task) === undefined;
    }
  }

  /** The result of the task's current wait. Undefined if it must keep waiting. */
  waitOutcome(task: Task): unknown {
    const action = task.actions[task.outcomes.length];
    if (action?.kind === "event") return task.events.get(action.name);
    if (action?.kind !== "children") return undefined;
    const awaited = action.descendants
      ? { children: this.descendants(task).map(({ n }) => n) }
      : task;
    return this.#unfinishedChildren(awaited).length > 0 ? undefined : this.childCounts(awaited);
  }

  /** Whether the task or an ancestor has a wait for all descendants. */
  isInAwaitedTree({ actions, parent }: Task): boolean {
    if (actions.some((action) => "descendants" in action)) return true;
    return parent !== undefined && this.isInAwaitedTree(this.task(parent));
  }

  finishRun(task: Task, outcome: RunOutcome): void {
    if (outcome === "snooze") {
      task.error = null;
      this.release(task);
    } else if (outcome === "complete") {
      this.#finish([task], "completed", null);
    } else if (outcome === "reject" || task.attempts >= task.spec.maxAttempts) {
      this.#finish([task], "dead", ERRORS[outcome]);
    } else {
      const isDelayed = task.spec.hasLongBackoff;
      Object.assign(task, { phase: "waiting", error: ERRORS[outcome], isDelayed });
    }
  }

  sendEvent(task: Task, name: string, value: unknown): { status: number; created?: boolean } {
    if (task.isRemoved) return { status: 404 };
    if (task.events.has(name)) return { status: 200, created: false };
    if (task.phase === "completed" || task.phase === "cancelled") return { status: 409 };
    task.events.set(name, value);
    this.#wake();
    return { status: 200, created: true };
  }

  /** Cancels the tasks atomically, so that none reacts to another's cancellation. */
  cancel(tasks: readonly Task[]): void {
    this.#finish(
      tasks.filter((task) => !isFinished(task)),
      "cancelled",
    );
  }

  cancelWithDescendants(roots: readonly Task[]): void {
    const all = new Set(roots.flatMap((root) => [root, ...this.descendants(root)]));
    for (const root of roots) {
      for (const task of [root, ...this.descendants(root)]) {
        if (task.phase === "completed") continue;
        task.closed ??= { by: root.n, isCascaded: !roots.includes(task) && !isFinished(task) };
      }
    }
    this.cancel([...all]);
  }

  descendants(task: Task): Task[] {
    return this.tasks(({ parent }) => parent === task.n).flatMap((child) => [
      child,
      ...this.descendants(child),
    ]);
  }

  isRetryable(task: Task): boolean {
    const keyOwner = this.keyOwner(task.spec.uniqueKey) ?? this.newestDebounced(task.spec);
    const isSuperseded = this.successors(task).length > 0;
    return !task.isRemoved && hasFailed(task) && keyOwner === undefined && !isSuperseded;
  }

  /** The other tasks that a retry with dependents restores. */
  cancelledWith(root: Task): Task[] {
    const descendants = root.closed === undefined ? [] : this.descendants(root);
    const causes = [root, ...descendants.filter(({ closed }) => closed === undefined)];
    const found = descendants.filter(
      ({ closed }) => closed?.isCascaded === true && [root.n, root.closed?.by].includes(closed.by),
    );
    const isCause = (n: number | undefined) => [...causes, ...found].some((one) => one.n === n);
    for (const task of this.tasks((one) => !found.includes(one))) {
      if (task.phase === "cancelled" && isCause(task.failedDependency)) found.push(task);
      // A dependent that was retried alone still leads to those that were cancelled with it.
      else if (task.phase === "waiting" && task.waitsFor.some(isCause)) causes.push(task);
    }
    return found;
  }

  retry(tasks: readonly Task[], relatives: readonly Task[] = []): void {
    const retried = [...tasks, ...relatives].filter((task) => {
      if (!this.isRetryable(task)) return false;
      Object.assign(task, { phase: "waiting", attempts: 0, error: null, isSuspended: false });
      Object.assign(task, { closed: undefined, failedDependency: undefined });
      task.isDelayed &&= !task.hasRun;
      return true;
    });
    for (const task of retried) {
      const isSatisfied = (one: Task) =>
        task.spec.onDependencyFailure === "run" ? isFinished(one) : one.phase === "completed";
      task.waitsFor = task.spec.after.filter(
        (n) => !this.task(n).isRemoved && !isSatisfied(this.task(n)),
      );
    }
  }

  /** Whether another task needs this one, so that neither retention nor a drop removes it. */
  isHeld(task: Task): boolean {
    const isNeededBy = (other: Task): boolean =>
      other.phase !== "completed" &&
      (other.children.includes(task.n) ||
        this.#isAncestor(other.n, task) ||
        (other.spec.after.includes(task.n) && (!isFinished(other) || task.phase === "completed")));
    const hasUnfinishedChildren = this.#unfinishedChildren(task).some(
      ({ parent }) => parent === task.n || task.phase !== "completed",
    );
    return hasUnfinishedChildren || this.tasks(isNeededBy).length > 0;
  }

  /** Removes the matching tasks in this phase, as a retention limit of zero does. */
  expire(phase: Task["phase"], matches: (task: Task) => boolean = () => true): void {
    const removable = this.tasks(
      (task) => task.phase === phase && matches(task) && !this.isHeld(task),
    );
    for (const task of removable) task.isRemoved = true;
    if (removable.length > 0) this.expire(phase, matches);
  }

  /** The tasks that it would wait for if all of them were unfinished. */
  prerequisites(task: Task): Task[] {
    const earlier = this.#orderedTasks(task).filter(
      ({ n }) => n < task.n && !this.#isAncestor(n, task),
    );
    return [
      ...[...task.spec.after, ...task.waitsFor, ...task.children].map((n) => this.task(n)),
      ...earlier,
    ];
  }

  #isAncestor(n: number, { parent }: Task): boolean {
    return parent !== undefined && (parent === n || this.#isAncestor(n, this.task(parent)));
  }

  #rules({ spec }: Task): QueueRules {
    const rules = this.queues.get(spec.queue);
    if (rules === undefined) throw new Error(`the model has no queue ${spec.queue}`);
    return rules;
  }

  /** The tasks of its ordered key, if it has one. */
  #orderedTasks(task: Task): Task[] {
    const { queue, key } = task.spec;
    if (key === undefined || !this.#rules(task).isOrdered) return [];
    return this.tasks(({ spec }) => spec.queue === queue && spec.key === key);
  }

  /** The task that is next in the task's ordered key. Children run in place of a waiting parent. */
  #head(task: Task): Task | undefined {
    const orderedTasks = this.#orderedTasks(task).filter((one) => !isFinished(one));
    let [head] = orderedTasks;
    while (head?.isSuspended === true && head.actions.at(-1)?.kind === "children") {
      const { n } = head;
      head = orderedTasks.find(({ parent }) => parent === n);
    }
    return head;
  }

  #unfinishedChildren({ children }: Pick<Task, "children">): Task[] {
    return children.map((n) => this.task(n)).filter((child) => !isFinished(child));
  }

  #finish(tasks: readonly Task[], phase: Task["phase"], error?: string | null): void {
    for (const task of tasks) {
      Object.assign(task, { phase, isSuspended: false, waitsFor: [] });
      if (error !== undefined) task.error = error;
    }
    for (const task of tasks) {
      for (const other of this.tasks()) {
        if (!other.waitsFor.includes(task.n)) continue;
        other.waitsFor = other.waitsFor.filter((n) => n !== task.n);
        if (hasFailed(task) && other.spec.onDependencyFailure === "cancel") {
          this.#cancelDependent(other, task);
        }
      }
    }
    this.#wake();
  }

  #cancelDependent(task: Task, failed: Task): void {
    task.failedDependency = failed.n;
    this.#finish([task], "cancelled", "DependencyFailed");
  }

  #wake(): void {
    for (const task of this.tasks()) task.isSuspended &&= this.waitOutcome(task) === undefined;
  }
}
