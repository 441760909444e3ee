// Streams task changes, once each and in order, even across node failures.
import { textOrNull } from "../../contract/resources/fields.js";
import { stoppable } from "../../platform/collections/stoppable.js";
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import { positionAfter, type WatchRequest, type WatchStep } from "../../rpc/calls/task-watch.js";
import { type AttemptOutcomeWord, outcomeName, statusName } from "../../contract/resources/task.js";
import type { WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import { toClientError, invalidField, RefusedError } from "../../rpc/calls/client-errors.js";
import {
  validateOptions,
  NAME,
  requireValues,
  type Rules,
  STRING,
  STRINGS,
} from "../../rpc/calls/option-rules.js";
import type { TaskStatus } from "../../contract/task-types/task.js";

/** Selects the changes to watch. Default: all. A field without a value is rejected. */
export interface WatchFilter {
  /** Watch only these tasks. If it is empty, the watch finishes immediately. */
  readonly ids?: readonly string[];
  readonly type?: string;
  readonly queue?: string;
  /** Resume after the change with this `eventId`. Default: start from now. */
  readonly lastEventId?: string | undefined;
}

export interface TaskChange {
  readonly id: string;
  readonly type: string;
  readonly queue: string;
  readonly status: TaskStatus;
  readonly at: Date;
  /** Number of the current or last attempt; null before the first. */
  readonly attempt: number | null;
  readonly workerId: string | null;
  /** The attempt's outcome, if this change ended an attempt without completing the task. */
  readonly ended: FinishedAttempt | null;
  /** Position in the log. Pass it as `lastEventId` to resume after this change. */
  readonly eventId: string;
}

export interface FinishedAttempt {
  readonly attempt: number;
  readonly outcome: AttemptOutcomeWord;
  readonly error: string | null;
}

/** A stream of changes to read with `for await`. Exiting the loop closes it. */
export class TaskChanges implements AsyncIterable<TaskChange> {
  readonly #stop = new AbortController();
  readonly #signal: AbortSignal;
  readonly #steps: AsyncIterator<WatchStep>;
  #firstStep: Promise<IteratorResult<WatchStep>> | undefined;

  /**
   * @internal
   * @param signals each ends the watch, with its reason
   * @throws RefusedError "invalid_field"
   */
  constructor(
    mesh: Pick<MeshClient, "watch">,
    filter: WatchFilter,
    signals: readonly AbortSignal[],
  ) {
    const request = requestOf(filter);
    this.#signal = AbortSignal.any([this.#stop.signal, ...signals]);
    this.#steps =
      filter.ids?.length === 0
        ? { next: () => Promise.resolve({ done: true, value: undefined }) }
        : mesh.watch(request, this.#signal)[Symbol.asyncIterator]();
  }

  /**
   * Resolves once the watch is established. It includes all tasks submitted afterwards.
   *
   * @throws TaskmeshError if no node can serve the watch
   */
  async ready(): Promise<void> {
    this.#firstStep ??= this.#steps.next();
    try {
      await this.#firstStep;
    } catch (error) {
      throw toClientError(error);
    }
  }

  /** @throws RefusedError "events_gone" if missed changes are no longer retained */
  [Symbol.asyncIterator](): AsyncGenerator<TaskChange, void, void> {
    return stoppable((stopped) => this.#changes(stopped));
  }

  async *#changes(stopped: AbortSignal): AsyncGenerator<TaskChange, void, void> {
    stopped.addEventListener("abort", () => this.#stop.abort(stopped.reason));
    try {
      await this.ready();
      let step = await this.#firstStep;
      while (step?.done === false) {
        const { value } = step;
        if (value.kind === "reset") {
          const message = "the watch missed changes that are no longer retained";
          throw new RefusedError("events_gone", message);
        }
        for (const change of value.changes) yield changeFrom(change);
        step = await this.#steps.next();
      }
      this.#signal.throwIfAborted();
    } catch (error) {
      throw toClientError(error);
    } finally {
      this.#stop.abort();
      await this.#steps.return?.();
    }
  }
}

const RULES: Rules<WatchFilter> = {
  ids: STRINGS,
  type: NAME,
  queue: NAME,
  lastEventId: STRING,
};

function requestOf(filter: WatchFilter): WatchRequest {
  requireValues(filter, "lastEventId");
  validateOptions(RULES, filter);
  const { ids = [], type = "", queue = "", lastEventId } = filter;
  const from = lastEventId === undefined ? undefined : positionAfter(lastEventId);
  if (lastEventId !== undefined && from === undefined) {
    throw invalidField("lastEventId", "must be the eventId of a change");
  }
  return { ids, type, queue, from };
}

function changeFrom(change: WatchTasksResponse): TaskChange {
  const { ended } = change;
  return {
    id: change.id,
    type: change.type,
    queue: change.queue,
    status: statusName[change.status],
    at: new Date(change.atMs),
    attempt: change.attempt === 0 ? null : change.attempt,
    workerId: textOrNull.value(change.workerId),
    ended:
      ended === undefined
        ? null
        : {
            attempt: ended.attempt,
            outcome: outcomeName[ended.outcome],
            error: textOrNull.value(ended.error),
          },
    eventId: `${change.index}-${change.position}`,
  };
}
