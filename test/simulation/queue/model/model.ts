// The reference model of the log. It predicts the effect of each command, and rejects a command that the leader
// should not have proposed.
import type {
  Assignment,
  CancelCommand,
  Command,
  CommandBatch,
  EditCommand,
  Finish,
  LoggedTransaction,
  OperateCommand,
  QueueVariableWrite,
  Release,
  RetryCommand,
  TransactCommand,
} from "../../../../src/gen/mesh/v1/command.js";
import { factOf } from "../../../../src/contract/workflow/journal.js";
import { FactType } from "../../../../src/gen/mesh/v1/workflow.js";
import { StepKind, type StepWrite, type Suspension } from "../../../../src/gen/mesh/v1/steps.js";
import type { TaskDefinition } from "../../../../src/gen/mesh/v1/task.js";
import { check, checkEqual } from "../violation.js";
import { Queues } from "./queues.js";
import { findOvertaken } from "./start-order.js";
import { type Task, Tasks, variableName } from "./tasks.js";
import { ModelTransaction } from "./transactions.js";

/** What Redis did where the model allows more than one outcome. The model checks that the choice was allowed. */
export interface Choices {
  isRemoved(id: string): boolean;
  isSuspended(id: string): boolean;
  /** The alerts of a dead task, whose IDs and data Redis makes. */
  alertsOf(id: string): TaskDefinition[];
  /** For a transaction that depends on a revision. */
  isApplied(command: TransactCommand, position: number): boolean;
}

/** What limits the order of starts, but is not in the log. */
export interface Proposal {
  /** The last entry whose verdict a client had received from Redis. */
  readonly reportedIndex: number;
  /** For each call of Transact, the queues whose later starts must reflect it. */
  readonly closedQueues: readonly ReadonlySet<string>[];
}

export interface TransactionOutcome {
  readonly isRejected: boolean;
  readonly applied: boolean;
  readonly number: number;
  readonly tags: readonly number[];
}

export class Model {
  readonly tasks = new Tasks();
  readonly queues = new Queues(this.tasks);
  /** The IDs of the tasks that each operation changed. */
  readonly operations = new Map<string, string[]>();
  /** The cancellations of one task that was already rolling back. They succeed without a change. */
  readonly redundantOperations = new Set<string>();
  /** The values that WriteVariables has stored. */
  readonly writtenValues = new Set<string>();
  readonly #occurrences = new Set<string>();
  /** The session and sequence of every call. */
  readonly #calls = new Set<string>();
  /** The last change of each entry, and of the last call that closed each queue. */
  readonly #entryTicks = new Map<number, number>();
  readonly #closingTicks = new Map<string, number>();

  constructor(readonly retentionMs: number) {}

  /** Returns the outcomes of the calls of Transact that are not resends. */
  apply(
    index: number,
    { atMs, commands, orderedQueues }: CommandBatch,
    choices: Choices,
    proposal: Proposal = { reportedIndex: 0, closedQueues: [] },
  ): Map<TransactCommand, TransactionOutcome[]> {
    const { tasks } = this;
    check(atMs >= tasks.nowMs, "log time", `entry ${index} is older than its predecessor`);
    [tasks.index, tasks.nowMs] = [index, atMs];
    const outcomes = new Map<TransactCommand, TransactionOutcome[]>();
    const closedQueues = [...proposal.closedQueues];
    const lastAssign = commands.findLast(({ kind }) => kind?.$case === "assign")?.kind;
    tasks.onDeath = (task) => this.#recordDeath(task, choices);
    for (const { kind } of commands) {
      const isForeseen = kind?.$case !== "settle" && kind?.$case !== "transact";
      tasks.circumstances = { orderedQueues: orderedQueues?.names ?? [], isForeseen };
      if (kind?.$case === "transact") {
        if (this.#isNew(kind.value)) outcomes.set(kind.value, this.#transact(kind.value, choices));
        for (const queue of closedQueues.shift() ?? []) this.#closingTicks.set(queue, tasks.tick);
      } else this.#applyCommand(kind, choices);
      // An entry groups its assignments by worker, so they have no order among themselves.
      if (kind === lastAssign) this.#checkStartOrder(proposal);
      for (const task of tasks.byId.values())
        if (task.suspension?.descendants)
          task.suspension.mayWake ||= task.descendants.every((one) => one.isFinished);
    }
    // Counts of descendants reach their ancestors over several entries.
    for (const task of tasks.where(({ suspension }) => suspension?.mayWake === true))
      if (!choices.isSuspended(task.id)) tasks.schedule(task, atMs);
    this.#entryTicks.set(index, tasks.tick);
    return outcomes;
  }

  #recordDeath({ id, definition, holdsKey }: Task, choices: Choices): void {
    const { alert, queue, concurrencyKey } = definition;
    const mustHold = concurrencyKey !== undefined && this.queues.isKnownAsOrdered(queue);
    check(holdsKey || !mustHold, "limit", `${id} dies without holding its ordered key`);
    const created = choices.alertsOf(id).filter((one) => !this.tasks.created.has(one.id));
    checkEqual(created.length, alert ? 1 : 0, "model", `the number of new alerts of ${id}`);
    const times = { createdAtMs: this.tasks.nowMs, runAtMs: this.tasks.nowMs };
    for (const one of created)
      this.tasks.submit({ ...(alert ?? one), ...times, id: one.id, data: one.data });
  }

  #checkStartOrder({ reportedIndex }: Proposal): void {
    const { tasks } = this;
    for (const task of tasks.where(({ fence }) => fence === tasks.index)) {
      const knownTick = Math.max(
        this.#entryTicks.get(reportedIndex) ?? 0,
        this.#closingTicks.get(task.definition.queue) ?? 0,
      );
      const overtaken = findOvertaken(tasks, task, knownTick);
      check(overtaken === undefined, "start order", `${task.id} starts before ${overtaken?.id}`);
    }
  }

  #applyCommand(kind: Command["kind"], choices: Choices): void {
    const { tasks } = this;
    const { nowMs } = tasks;
    switch (kind?.$case) {
      case "submit":
        this.#submit(kind.value.tasks);
        return;
      case "assign":
        for (const one of kind.value.assignments) this.#assign(one, kind.value.nodeId);
        return;
      case "finish":
        for (const one of kind.value.outcomes) this.#finish(one);
        return;
      case "release":
        for (const one of kind.value.releases) this.#release(one);
        return;
      case "promote":
        tasks.promote();
        return;
      case "overdue":
        for (const task of this.#named(kind.value.taskIds))
          if (!task.isFinished && task.deadlineAtMs <= nowMs) tasks.finish(task, "dead");
        return;
      case "settle":
        if (kind.value.limit > 0) tasks.settle();
        return;
      case "expire":
        this.#remove(
          tasks.where((task) => this.expiryOf(task) <= nowMs && !tasks.blocksOthers(task)),
          choices,
        );
        return;
      case "recordSteps":
        for (const one of kind.value.steps) this.#recordStep(one);
        return;
      case "writeVariables":
        for (const one of kind.value.writes) this.#write(one);
        return;
      case "operate":
        this.#operate(kind.value, choices);
        return;
      case "configureQueue":
        this.queues.configure(kind.value);
        return;
      case "configureLimit":
        this.queues.limits.configure(kind.value);
        return;
      case "fireSchedule": {
        const occurrence = `${kind.value.name} ${kind.value.revision} ${kind.value.firedAtMs}`;
        check(
          !this.#occurrences.has(occurrence),
          "duplicate",
          `the occurrence ${occurrence} fires twice`,
        );
        this.#occurrences.add(occurrence);
        return;
      }
      default:
    }
  }

  /** When retention may remove the task. */
  expiryOf({ isFinished, hasFailed, finishedAtMs, definition: { retention } }: Task): number {
    const ownMs = hasFailed ? retention?.deadMs : retention?.completedMs;
    return isFinished ? finishedAtMs + (ownMs ?? this.retentionMs) : Infinity;
  }

  #submit(definitions: readonly TaskDefinition[]): void {
    const matches = new Map<string | undefined, string>();
    for (const definition of definitions) {
      const { id, matchedId } = definition;
      const isKnown = this.tasks.created.has(id);
      const outcome = this.tasks.submit({
        ...definition,
        matchedId: matches.get(matchedId) ?? matchedId,
      });
      if (typeof outcome === "string") matches.set(id, outcome);
      else check(!isKnown, "duplicate", `a resend creates ${id} again`);
      const { requiredFence } = definition.metadata;
      if (requiredFence === undefined) continue;
      const parent = this.tasks.byId.get(definition.parent);
      const isRunning = parent?.status === "running" && parent.fence === Number(requiredFence);
      check(isRunning, "response", `${id} is submitted after the attempt that it requires`);
    }
  }

  #assign(
    { taskId, attempt, priority, mutable, rollbackStatus }: Assignment,
    workerId: string,
  ): void {
    const { tasks, queues } = this;
    const task = tasks.byId.get(taskId);
    check(
      task?.isDue(tasks.nowMs) === true,
      "assignment",
      `${taskId} starts while it is ${task?.status ?? "unknown"}`,
    );
    const obstacle = queues.obstacle(task, tasks.nowMs, "certain");
    check(obstacle === undefined, "limit", `${taskId} starts although ${obstacle}`);
    const isTooLate = task.isDoomed && task.parent?.hasForeseenFailure === true;
    check(!isTooLate, "assignment", `${taskId} starts after its parent has failed`);
    const orphan = [...task.children].find(({ isOrphaned }) => isOrphaned);
    check(orphan === undefined, "assignment", `${taskId} starts before ${orphan?.id} continues`);
    checkEqual(
      { attempt, priority, isRollback: rollbackStatus !== undefined },
      { attempt: task.attempts + 1, priority: task.priority, isRollback: task.steps.isRollingBack },
      "stale assignment",
      taskId,
    );
    check(
      mutable === true || task.data === task.definition.data,
      "stale data",
      `${taskId} starts with replaced data`,
    );
    queues.recordStart(task);
    tasks.move(task, "running");
    Object.assign(task, { attempts: attempt, runs: task.runs + 1, fence: tasks.index, workerId });
  }

  #owned({ taskId, fence }: Pick<Finish, "taskId" | "fence">): Task | undefined {
    const task = this.tasks.byId.get(taskId);
    return task?.status === "running" && task.fence === fence ? task : undefined;
  }

  #finish(finish: Finish, mayExceedAttempts = false): void {
    const task = this.#owned(finish);
    const { outcome, finishedAtMs } = finish;
    if (task === undefined || outcome === undefined) return;
    const skipsRollback = outcome.$case === "dead" && outcome.value.skipsRollback === true;
    if (skipsRollback || (outcome.$case === "completed" && task.steps.isRollingBack)) {
      this.tasks.finishNow(task, "dead", finishedAtMs);
      return;
    }
    if (outcome.$case === "completed") task.result = outcome.value;
    else task.error = outcome.value.error?.message ?? "";
    if (outcome.$case !== "retry") {
      this.tasks.finish(task, outcome.$case, finishedAtMs);
      return;
    }
    if (outcome.value.resetsAttempts === true) task.attempts = 1;
    check(
      mayExceedAttempts || task.attempts < task.definition.maxAttempts,
      "attempts",
      `${task.id} has no attempt left`,
    );
    this.tasks.move(task, "scheduled", outcome.value.runAtMs);
  }

  #release(release: Release): void {
    const task = this.#owned(release);
    if (task === undefined) return;
    task.attempts -= 1;
    if (release.unstarted === true) task.runs -= 1;
    if (release.suspension === undefined) this.tasks.schedule(task, release.runAtMs);
    else if (release.suspension.rolledBack === true) this.tasks.finishRollback(task);
    else this.#suspend(task, release.suspension);
  }

  #suspend(task: Task, suspension: Suspension): void {
    const { snoozeMs = Infinity, sleeps, events, knownEvents } = suspension;
    const { steps } = task;
    if (suspension.resetsAttempts === true) task.attempts = 0;
    const endsMs =
      knownEvents === undefined
        ? [
            ...sleeps.map((name) => steps.endOf(StepKind.SLEEP, name) ?? 0),
            ...events.map((name) =>
              steps.events.has(name) ? 0 : (steps.endOf(StepKind.EVENT, name) ?? Infinity),
            ),
          ]
        : events.map(() => (steps.events.size > knownEvents ? 0 : Infinity));
    const wakeAtMs = steps.hasStopped(task.fence)
      ? 0
      : Math.min(this.tasks.nowMs + snoozeMs, ...endsMs);
    this.tasks.schedule(task, wakeAtMs);
    if (task.status === "scheduled") task.suspension = { ...suspension };
    this.tasks.wakeForChildren(task);
  }

  #recordStep(step: StepWrite): void {
    const { tasks } = this;
    const { taskId, fence } = step;
    if (step.fact?.type === FactType.STOPPED) {
      this.#recordStop(step);
      return;
    }
    const task = fence === 0 ? tasks.byId.get(taskId) : this.#owned(step);
    if (task === undefined || task.status === "completed" || task.status === "cancelled") return;
    if (fence === 0) {
      const { events = [], knownEvents } = task.suspension ?? {};
      const isNew = task.steps.findEvent(step.name, step.eventId) === undefined;
      task.steps.receive(step, tasks.nowMs);
      const isAwaited = (name: string): boolean =>
        knownEvents === undefined ? task.steps.events.has(name) : isNew && name === step.name;
      if (events.some(isAwaited)) tasks.schedule(task, tasks.nowMs);
    } else task.steps.record(step, tasks.nowMs);
  }

  #recordStop(step: StepWrite): void {
    const task = this.tasks.byId.get(step.taskId);
    if (task?.fence !== step.fence || task.steps.hasStopped(step.fence) || task.isFinished) return;
    if (task.status === "scheduled" && task.suspension === undefined) return;
    task.steps.record(step, this.tasks.nowMs);
    if (task.suspension !== undefined) this.tasks.schedule(task, this.tasks.nowMs);
  }

  #write({ queue, write }: QueueVariableWrite): void {
    const { tasks } = this;
    const { conditions = [], changes = [] } = write ?? {};
    if (
      changes.some(
        ({ taskId }) => taskId !== "" && tasks.byId.get(taskId)?.definition.queue !== queue,
      )
    )
      return;
    for (const { taskId, key, revision } of conditions)
      if ((tasks.variable(variableName(queue, taskId, key)) === undefined) !== (revision === 0))
        return;
    for (const { taskId, key, value, ttlMs = Infinity } of changes) {
      const name = variableName(queue, taskId, key);
      if (value === undefined) tasks.variables.delete(name);
      else tasks.variables.set(name, { text: value, untilMs: tasks.nowMs + ttlMs });
      this.writtenValues.add(value ?? "");
    }
  }

  #isNew({ session, sequence }: TransactCommand): boolean {
    const isNew = session === "" || !this.#calls.has(`${session} ${sequence}`);
    this.#calls.add(`${session} ${sequence}`);
    return isNew;
  }

  #transact(command: TransactCommand, choices: Choices): TransactionOutcome[] {
    const run = (
      { queue, conditions, ending, changes }: LoggedTransaction,
      position: number,
    ): TransactionOutcome => {
      const transaction = new ModelTransaction(this.tasks, queue);
      const hasRevision = conditions.some(
        ({ kind }) => kind?.$case !== "anyTask" && kind?.value.revision !== undefined,
      );
      const holds = ending
        ? this.#owned(ending.value)?.definition.queue === queue
        : conditions.every(transaction.holds) &&
          (!hasRevision || choices.isApplied(command, position));
      const isRejected = queue === "" || (holds && !ending && transaction.incrementsText(changes));
      const applied = holds && !isRejected;
      if (ending?.$case === "finish") this.#finish(ending.value, true);
      if (ending?.$case === "release") this.#release(ending.value);
      if (applied) transaction.apply(changes);
      return {
        applied,
        number: ending ? 0 : transaction.number,
        tags: transaction.tags,
        isRejected,
      };
    };
    return command.transactions.map(run);
  }

  #operate({ operation, command }: OperateCommand, choices: Choices): void {
    if (
      operation === undefined ||
      this.operations.has(operation.id) ||
      operation.expiresAtMs <= this.tasks.nowMs
    )
      return;
    const [cancelled] = this.#named(
      command?.kind?.$case === "cancel" ? command.kind.value.taskIds : [],
    );
    if (cancelled?.isFinished === false && cancelled.steps.isRollingBack)
      this.redundantOperations.add(operation.id);
    this.operations.set(
      operation.id,
      this.#changeTasks(command?.kind, choices).map(({ id }) => id),
    );
  }

  #changeTasks(kind: Command["kind"], choices: Choices): Task[] {
    switch (kind?.$case) {
      case "cancel":
        return this.#named(kind.value.taskIds).filter((task) => this.#cancel(task, kind.value));
      case "retry":
        return this.#retry(kind.value);
      case "edit":
        return this.#named(kind.value.taskIds).filter((task) => this.#edit(task, kind.value));
      case "drop": {
        const { taskIds, anyFinished } = kind.value;
        const selected = this.#named(taskIds).filter((task) =>
          anyFinished ? task.isFinished : task.status === "dead",
        );
        return this.#remove(selected, choices);
      }
      default:
        this.#applyCommand(kind, choices);
        return [];
    }
  }

  #cancel(
    task: Task,
    { root, skipsUndos = false, hasParentFailed = false }: CancelCommand,
  ): boolean {
    const isRoot = root === "" ? task.parent?.closed === undefined : root === task.id;
    if (root !== undefined && task.status !== "completed")
      task.closed ??= isRoot || task.isFinished ? "itself" : "by ancestor";
    const freesKey = task.holdsKey && root === undefined && !hasParentFailed;
    if ((task.isFinished && !freesKey) || (task.steps.isRollingBack && !skipsUndos)) return false;
    task.isOrphaned = hasParentFailed;
    if (skipsUndos) this.tasks.finishNow(task, "cancelled");
    else this.tasks.finish(task, "cancelled");
    return true;
  }

  #retry({
    taskIds,
    onlyDead,
    fromStep,
    failed,
    resolution,
    ancestors,
    descendantsReadAt = Infinity,
  }: RetryCommand): Task[] {
    const { tasks } = this;
    const named = this.#named(taskIds);
    for (const parent of named) {
      const late = tasks.where((task) => task.parent === parent && task.index > descendantsReadAt);
      if (parent.closed !== undefined)
        named.push(...late.filter(({ closed }) => closed === "by ancestor"));
    }
    const retried = named.filter((task) => {
      const { runAtMs } = task;
      const discards = fromStep !== undefined && !task.steps.hasFacts;
      if (discards && task.steps.startOf(fromStep) < 0) return false;
      if (
        !task.hasFailed ||
        (onlyDead && task.status !== "dead") ||
        !tasks.revive(task, fromStep !== undefined)
      )
        return false;
      if (discards) task.steps.discardFrom(fromStep);
      const fact = resolution?.fact ?? factOf({ type: FactType.RETRIED, name: fromStep ?? "" });
      if (resolution !== undefined || task.steps.hasFacts)
        task.steps.append(fact, tasks.index, resolution?.value);
      if (!task.steps.isRollingBack) task.closed = undefined;
      if (task.runs === 0) task.runAtMs = runAtMs;
      return true;
    });
    const relatives = [...(failed?.descendantIds ?? []), ...(ancestors?.ids ?? [])];
    for (const task of this.#named(retried.length > 0 ? relatives : [])) {
      const { runAtMs } = task;
      if (task.status !== "dead" || !tasks.revive(task)) continue;
      if (task.runs === 0) task.runAtMs = runAtMs;
      if (task.steps.hasFacts) task.steps.append(factOf({ type: FactType.RETRIED }), tasks.index);
      retried.push(task);
    }
    for (const { steps } of retried) if (steps.isRollingBack) steps.mark("continued", tasks.index);
    for (const task of retried.filter(({ steps }) => !steps.isRollingBack)) {
      const isRerun = failed !== undefined && ancestors?.ids.includes(task.id) !== true;
      if (isRerun && task.steps.isWorkflow) task.steps.mark("rerun", tasks.index);
      tasks.waitFor(task, tasks.dependenciesOf(task));
    }
    return retried;
  }

  #edit(task: Task, { data, priority, runAtMs }: EditCommand): boolean {
    const { suspension, definition } = task;
    const hasWait =
      task.park !== undefined ||
      (suspension !== undefined &&
        (suspension.snoozeMs === undefined ||
          suspension.sleeps.length + suspension.events.length > 0));
    if (!task.isWaiting || (hasWait && runAtMs !== undefined)) return false;
    if (data !== undefined && definition.debounce && this.tasks.keyHolder(definition) !== task)
      return false;
    [task.data, task.priority] = [data ?? task.data, priority ?? task.priority];
    if (runAtMs !== undefined) this.tasks.schedule(task, runAtMs);
    return true;
  }

  #remove(candidates: readonly Task[], choices: Choices): Task[] {
    const removed = candidates.filter(
      (task) => choices.isRemoved(task.id) && !this.tasks.isNeeded(task),
    );
    for (const task of removed) this.tasks.remove(task);
    return removed;
  }

  #named(ids: readonly string[]): Task[] {
    return ids.flatMap((id) => this.tasks.byId.get(id) ?? []);
  }
}
