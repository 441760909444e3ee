// Finds the stopped tasks. Unlike other dead tasks, each needs an operator however many have died since.
import { commonMessage } from "../../../contract/error-groups.js";
import { stoppedChildOf } from "../../../contract/workflow/stops.js";
import { TaskError, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { decryptError } from "../../../security/encryption/decrypt.js";
import type { Keyring } from "../../../security/encryption/keyring.js";
import type { TaskReader } from "../../redis/reader.js";
import { StateView } from "../../redis/records/state-view.js";
import { errorGroupKey, errorGroupOf } from "../../redis/search/task-filter.js";
import {
  countText,
  type DeadTaskProblems,
  hasStopped,
  type Problem,
  ProblemGroups,
} from "./problems.js";

const MAX_TASKS = 1_000;
const SWEEP = { statuses: [TaskStatus.DEAD], maxSearched: 50_000, waitLimitMs: 200 };
/** A reason up to its remedy, which names one task. */
const CAUSE = /^(?:"(?:[^"\\]|\\.)*"|(?![:;.] ).){0,200}/;

export class StoppedTasks {
  readonly #reader: Pick<TaskReader, "scan">;
  readonly #keyring: Keyring;
  #knownIds: readonly string[] = [];
  /** Where the sweep of the older dead tasks continues. */
  #cursor: number | undefined;

  constructor(reader: Pick<TaskReader, "scan">, keyring: Keyring) {
    this.#reader = reader;
    this.#keyring = keyring;
  }

  /**
   * Continues the sweep behind the newest dead tasks, and reports every task found so far that is still stopped.
   * @throws RedisUnavailable
   */
  async problems(newest: Pick<DeadTaskProblems, "stoppedIds" | "next">): Promise<Problem[]> {
    const swept = newest.next === undefined ? [] : await this.#sweep(this.#cursor ?? newest.next);
    const ids = [...new Set([...newest.stoppedIds, ...this.#knownIds, ...swept])];
    const stopped = await this.#read(ids.slice(0, MAX_TASKS));
    this.#knownIds = [...stopped.keys()];
    const groups = new ProblemGroups();
    for (const [taskId, view] of stopped) {
      const error = decryptError(taskId, TaskError.decode(view.error), this.#keyring);
      if (stopped.has(stoppedChildOf(error.message) ?? "")) continue;
      const { queue, type, finishedAtMs } = view;
      const message = CAUSE.exec(error.message)?.[0] ?? "";
      const group = groups.add(`${queue} ${errorGroupKey(type, error)}`, 1, finishedAtMs, () => {
        const filter = { status: "dead", queue, group: errorGroupOf(type, error) };
        return { kind: "stopped", message, queue, type, taskId, filter };
      });
      group.message = commonMessage(group.message, message);
    }
    return groups.describe(
      ({ count, type, message }) =>
        `${countText(count, "task")} of type "${type}" stopped: ${message}`,
    );
  }

  async #sweep(after: number): Promise<string[]> {
    const ids: string[] = [];
    const { next } = await this.#reader.scan({ ...SWEEP, after }, (id, state) => {
      if (hasStopped(new StateView(state))) ids.push(id);
      return ids.length < MAX_TASKS;
    });
    this.#cursor = next;
    return ids;
  }

  async #read(ids: readonly string[]): Promise<ReadonlyMap<string, StateView>> {
    const stopped = new Map<string, StateView>();
    if (ids.length === 0) return stopped;
    await this.#reader.scan({ ids, waitLimitMs: Infinity }, (id, state) => {
      const view = new StateView(state);
      if (hasStopped(view)) stopped.set(id, view);
      return true;
    });
    return stopped;
  }
}
