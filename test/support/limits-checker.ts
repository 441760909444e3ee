// Checks a log against the controls that it sets for queues and keys: pause, concurrency, rate and order.
// It shares no code with the scheduler.
import type { CommandBatch } from "../../src/gen/mesh/v1/command.js";
import type { QueueLimits, RateLimit } from "../../src/gen/mesh/v1/queue.js";
import type { AssignmentTable } from "../../src/queue/state/assignment-table.js";
import type { TaskStates } from "./task-states.js";

interface QueueState {
  paused: boolean;
  limits: QueueLimits | undefined;
  /** The starts since the limits were set. */
  starts: { readonly key: string | undefined; readonly atMs: number }[];
}

interface TaskPlacement {
  readonly queue: string;
  readonly concurrencyKey?: string | undefined;
}

/** A whole queue, or one of its keys. */
interface Scope {
  readonly name: string;
  readonly freeSlots: number;
  readonly rate: RateLimit | undefined;
  readonly starts: readonly number[];
}

export class LimitsChecker {
  readonly #queues = new Map<string, QueueState>();
  /** A manually retried task regains its place only once Redis has applied the retry. */
  readonly #retried = new Set<string>();

  constructor(
    readonly table: AssignmentTable,
    readonly model: TaskStates,
  ) {}

  /** Returns the violations in commands that have just taken effect. Operations must already be unwrapped. */
  violations({ commands, atMs }: CommandBatch): string[] {
    return commands.flatMap(({ kind }) => {
      if (kind?.$case === "retry") for (const id of kind.value.taskIds) this.#retried.add(id);
      if (kind?.$case === "configureQueue") {
        const { name, paused, limits } = kind.value;
        const queue = this.#queueOf(name);
        queue.paused = paused ?? queue.paused;
        if (limits !== undefined) Object.assign(queue, { limits, starts: [] });
      }
      if (kind?.$case !== "assign") return [];
      return kind.value.assignments.flatMap(({ taskId }) => this.#checkStart(taskId, atMs));
    });
  }

  /** Whether the controls definitely allowed the task to start at `atMs`, and still do. */
  allows(task: TaskPlacement & { readonly id: string }, atMs: number): boolean {
    if (this.#queueOf(task.queue).paused || this.#predecessors(task.id, task).length > 0)
      return false;
    return this.#scopes(task).every(
      ({ freeSlots, rate, starts }) =>
        freeSlots > 0 && (rate === undefined || (starts.at(-1) ?? 0) + rate.perMs < atMs),
    );
  }

  #checkStart(id: string, atMs: number): string[] {
    const task = this.model.pending(id);
    if (task === undefined) return [];
    const queue = this.#queueOf(task.queue);
    queue.starts.push({ key: task.concurrencyKey, atMs });
    this.#retried.delete(id);
    const violations = queue.paused ? [`${id} starts in a paused queue`] : [];
    for (const scope of this.#scopes(task)) {
      if (scope.freeSlots < 0) violations.push(`${id} exceeds the concurrency of ${scope.name}`);
      if (!isWithinRate(scope)) violations.push(`${id} exceeds the rate of ${scope.name}`);
    }
    const overtaken = this.#predecessors(id, task).filter((other) => !this.#retried.has(other));
    return [...violations, ...overtaken.map((other) => `${id} overtakes ${other}`)];
  }

  #predecessors(id: string, { queue, concurrencyKey: key }: TaskPlacement): string[] {
    if (key === undefined || this.#queueOf(queue).limits?.perKey?.ordered !== true) return [];
    const ids = this.model.unfinishedOf(queue, key);
    return ids.slice(0, ids.indexOf(id));
  }

  #scopes({ queue, concurrencyKey }: TaskPlacement): Scope[] {
    const { limits, starts } = this.#queueOf(queue);
    const scope = (key: string | undefined, concurrency: number, rate?: RateLimit): Scope => {
      const covers = (other: string | undefined): boolean => key === undefined || other === key;
      const running = [...this.table.tasks()].filter(
        ({ assignment }) => assignment.queue === queue && covers(assignment.concurrencyKey),
      );
      return {
        name: key ?? queue,
        freeSlots: concurrency === 0 ? Infinity : concurrency - running.length,
        rate,
        starts: starts.filter((start) => covers(start.key)).map(({ atMs }) => atMs),
      };
    };
    const queueScope = scope(undefined, limits?.concurrency ?? 0, limits?.rate);
    const perKey = limits?.perKey;
    if (perKey === undefined || concurrencyKey === undefined) return [queueScope];
    return [
      queueScope,
      scope(concurrencyKey, perKey.ordered ? 1 : perKey.concurrency, perKey.rate),
    ];
  }

  #queueOf(name: string): QueueState {
    const queue = this.#queues.get(name) ?? { paused: false, limits: undefined, starts: [] };
    this.#queues.set(name, queue);
    return queue;
  }
}

/** Checks that every window up to the last start has at most the burst plus the rate's allowance. */
function isWithinRate({ rate, starts }: Scope): boolean {
  if (rate === undefined) return true;
  const last = starts.at(-1) ?? 0;
  return starts.every((startMs, index) => {
    // The clock counts whole milliseconds, so the last one is included.
    const allowance = ((last - startMs + 1) * rate.count) / rate.perMs;
    return starts.length - index < rate.burst + allowance;
  });
}
