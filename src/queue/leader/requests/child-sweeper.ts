// Cancels the bound children of a parent that has failed, and continues them once it is retried. Redis only marks the
// parent as unswept, because the nodes learn of a cancellation from the log alone. The mark stays until a sweep has
// finished, so the next leader repeats an interrupted one. scheduler/parent-holds.ts holds the tasks meanwhile.
import { setTimeout as sleep } from "node:timers/promises";
import { SEARCH_LIMITS } from "../../../contract/input/request-limits.js";
import { isTerminal } from "../../../contract/resources/task.js";
import { OnDependencyFailure, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { RedisUnavailable } from "../../redis/errors.js";
import { definitionOf, hasFailed, type RunState } from "../../redis/records/run-state.js";
import { submissionIndex } from "../../state/committed-entry.js";
import type { LeaderLogger, LeaderReader } from "../leader-parts.js";
import type { RedisProgress } from "../redis-pipeline/redis-progress.js";
import type { CommittedLog } from "../redis-pipeline/redis-sync.js";
import type { Operations } from "./operations.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { ParentHolds } from "../scheduler/parent-holds.js";

const CHILDREN_PER_ENTRY = SEARCH_LIMITS.ids;
/** Parents that are swept concurrently share log entries. */
const PARENTS_IN_FLIGHT = 32;
const RETRY_AFTER_MS = 500;

export interface ChildSweeperParts {
  readonly reader: LeaderReader;
  readonly parentHolds: Pick<ParentHolds, "unswept" | "onUnswept">;
  readonly operations: Pick<Operations, "runSubOperation">;
  readonly proposer: Pick<EntryProposer, "command" | "isClosed">;
  readonly progress: Pick<RedisProgress, "reached">;
  readonly committedLog: Pick<CommittedLog, "appliedIndex">;
  readonly logger: LeaderLogger;
}

type Child = readonly [id: string, state: RunState];

export class ChildSweeper {
  readonly #parts: ChildSweeperParts;
  #hasWork = false;
  #isRunning = false;

  constructor(parts: ChildSweeperParts) {
    this.#parts = parts;
    parts.parentHolds.onUnswept(() => {
      this.#hasWork = true;
      if (!this.#isRunning) void this.#run();
    });
  }

  async #run(): Promise<void> {
    const { proposer, logger } = this.#parts;
    this.#isRunning = true;
    while (this.#hasWork && !proposer.isClosed) {
      this.#hasWork = false;
      await this.#sweepNext().catch(async (error: unknown) => {
        if (proposer.isClosed) return;
        logger.warn({ err: error }, "could not cancel or continue the children of a task");
        this.#hasWork = true;
        await sleep(RETRY_AFTER_MS, undefined, { ref: false });
      });
    }
    this.#isRunning = false;
  }

  async #sweepNext(): Promise<void> {
    const { parentHolds, committedLog, proposer, reader } = this.#parts;
    const readAt = committedLog.appliedIndex();
    const candidates = [...parentHolds.unswept].slice(0, PARENTS_IN_FLIGHT);
    const states = await this.#read(() => reader.getStates(candidates));
    const parents = [...states].filter(([, { options }]) => options.isUnswept);
    if (parents.length === 0) return;
    // A sweep that outlived this call could undo the next one.
    const sweeps = await Promise.allSettled(parents.map(([id, state]) => this.#sweep(id, state)));
    for (const sweep of sweeps) if (sweep.status === "rejected") throw sweep.reason;
    const swept = { ids: parents.map(([id]) => id), readAt };
    await proposer.command({ $case: "settle", value: { limit: 0, swept } });
  }

  async #sweep(id: string, parent: RunState): Promise<void> {
    const { reader } = this.#parts;
    const { rollback, hasUndos } = parent.options;
    // Its rollback decides what happens to the children that it has invoked.
    const saga = (hasUndos ?? rollback) && (await this.#read(() => reader.getJournal(id)));
    const isFailing = hasFailed(parent) || rollback?.isActive === true;
    for (let after = parent.sequence, isLast = false; !isLast;) {
      const page = await this.#read(() => reader.family.children(id, after, CHILDREN_PER_ENTRY));
      const states = await this.#read(() => reader.getStates(page.tasks.map((task) => task.id)));
      const children = [...states].filter(
        ([child, { options }]) =>
          options.parent === id && saga?.journal.invocationOf(child) === undefined,
      );
      await (isFailing ? this.#cancel(children, rollback?.fence) : this.#continue(children));
      after = page.tasks.at(-1)?.sequence ?? after;
      isLast = page.isExhausted;
    }
  }

  /** @param rollbackIndex the undos have submitted the children after it */
  async #cancel(children: readonly Child[], rollbackIndex = Infinity): Promise<void> {
    const taskIds = children.flatMap(([id, state]) => {
      const isOpen = !isTerminal(state.status) && submissionIndex(state.sequence) <= rollbackIndex;
      return isOpen && isBound(state) ? [id] : [];
    });
    if (taskIds.length === 0) return;
    const value = { taskIds, hasParentFailed: true };
    await this.#parts.operations.runSubOperation({ $case: "cancel", value });
  }

  /** Omits a child that would wait for a failed dependency. */
  async #continue(children: readonly Child[]): Promise<void> {
    const { reader, operations } = this.#parts;
    const continued = new Set<string>();
    for (const [id, state] of children.filter(([, child]) => isCancelledWithOthers(child))) {
      const { after, onDependencyFailure } = definitionOf(state);
      const needed = onDependencyFailure === OnDependencyFailure.RUN ? [] : after;
      const others = needed.filter((one) => !continued.has(one));
      const dependencies =
        others.length > 0 ? await this.#read(() => reader.getStates(others)) : [];
      if (![...dependencies].some(([, dependency]) => hasFailed(dependency))) continued.add(id);
    }
    if (continued.size === 0) return;
    const value = { taskIds: [...continued], onlyDead: false, awaitsDependencies: true };
    await operations.runSubOperation({ $case: "retry", value });
  }

  /** Reads Redis once it has applied every committed entry. */
  async #read<T>(read: () => Promise<T>): Promise<T> {
    const { committedLog, progress, reader } = this.#parts;
    const index = committedLog.appliedIndex();
    if (!(await progress.reached(index))) throw new RedisUnavailable("it is behind the log");
    return reader.readAtIndex(index, read);
  }
}

function isBound(state: RunState): boolean {
  return definitionOf(state).onParentFailure !== undefined;
}

/** The cancellation of a sibling that it depends on, or of all descendants, can reach a child before the sweep does. */
function isCancelledWithOthers(state: RunState): boolean {
  const { status, error, options } = state;
  if (status !== TaskStatus.CANCELLED) return false;
  if (error?.name === "ParentFailed" || error?.name === "DependencyFailed") return true;
  return options.isCancelledByAncestor === true && isBound(state);
}
