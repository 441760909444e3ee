// Waits for any number of tasks on one call. It receives every change of the mesh, so it only pays off for a caller
// with more waits than a connection can carry.
import { isTerminal } from "../../contract/resources/task.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import { type WatchDeps, type WatchRequest, watchTasks } from "./task-watch.js";

const ALL_CHANGES: WatchRequest = { ids: [], type: "", queue: "", from: undefined };

interface Waiter {
  /** Whether the task may have changed since it was last read. */
  isStale: boolean;
  wake: () => void;
}

/** One watch, from its first waiter to its last or to its failure. */
interface Watch {
  readonly stop: AbortController;
  readonly waiters: Map<string, Set<Waiter>>;
  /** A read that includes this log index has every change that the watch has passed. Undefined until it starts. */
  index: number | undefined;
  failure: { readonly error: unknown } | undefined;
}

export class FinishWatch {
  readonly #deps: WatchDeps;
  #watch: Watch | undefined;

  constructor(deps: WatchDeps) {
    this.#deps = deps;
  }

  /**
   * Returns the task once it has finished, or its current state after `waitMs`.
   * @throws MeshRejection, or the reason of `signal`
   */
  async wait(
    { id, waitMs }: { readonly id: string; readonly waitMs: number },
    read: (minIndex: number) => Promise<Task>,
    signal: AbortSignal | undefined,
  ): Promise<Task> {
    const watch = (this.#watch ??= this.#start());
    const waiter: Waiter = { isStale: true, wake: () => undefined };
    const waiters = watch.waiters.getOrInsertComputed(id, () => new Set()).add(waiter);
    const wake = (): void => waiter.wake();
    const state = { isOver: false };
    const timer = setTimeout(() => {
      state.isOver = true;
      wake();
    }, waitMs);
    signal?.addEventListener("abort", wake);
    try {
      for (let task: Task | undefined; ;) {
        signal?.throwIfAborted();
        if (watch.failure !== undefined) throw watch.failure.error;
        const { isOver } = state;
        const woken = new Promise<void>((resolve) => (waiter.wake = resolve));
        if (waiter.isStale && (watch.index !== undefined || isOver)) {
          waiter.isStale = false;
          task = await read(watch.index ?? 0);
        }
        if (task !== undefined && (isOver || isTerminal(task.status))) return task;
        await woken;
      }
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      waiters.delete(waiter);
      if (waiters.size === 0) watch.waiters.delete(id);
      if (watch.waiters.size === 0) this.#stop(watch);
    }
  }

  #start(): Watch {
    const watch: Watch = {
      stop: new AbortController(),
      waiters: new Map(),
      index: undefined,
      failure: undefined,
    };
    this.#follow(watch).catch((error: unknown) => {
      watch.failure = { error };
      this.#stop(watch);
      wakeAll(watch);
    });
    return watch;
  }

  #stop(watch: Watch): void {
    watch.stop.abort();
    if (this.#watch === watch) this.#watch = undefined;
  }

  async #follow(watch: Watch): Promise<void> {
    for await (const step of watchTasks(this.#deps, ALL_CHANGES, watch.stop.signal)) {
      const hasMissedChanges = watch.index === undefined || step.kind === "reset";
      const changes = step.kind === "changes" ? step.changes : [];
      watch.index = Math.max(0, step.next.index - 1, changes.at(-1)?.index ?? 0);
      if (hasMissedChanges) wakeAll(watch);
      for (const { id, status } of changes) {
        for (const waiter of watch.waiters.get(id) ?? []) {
          waiter.isStale = true;
          if (isTerminal(status)) waiter.wake();
        }
      }
    }
  }
}

function wakeAll({ waiters }: Watch): void {
  for (const waiter of waiters.values().flatMap((ofTask) => ofTask)) {
    waiter.isStale = true;
    waiter.wake();
  }
}
