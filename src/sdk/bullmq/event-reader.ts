// Reads BullMQ's events from the connection's watch. The backend publishes the events of its own transactions as
// notices. The others, such as a delayed job becoming due, come from the details of the mesh's changes. Neither needs
// a lookup, so an event is complete even if its job is gone.
import { AttemptOutcome, TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { WatchTasksResponse as Change } from "../../gen/mesh/v1/task_service.js";
import { toClientError } from "../../rpc/calls/client-errors.js";
import { positionAfter, type WatchStep } from "../../rpc/calls/task-watch.js";
import { freshId } from "../../rpc/transport/fresh-random.js";
import { FROM_MESH, type JobEvent } from "./changes.js";
import { unsupported } from "./errors.js";
import { decodeResult, JOB_STATES } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";

/** The ID of an event, and its alternating field names and values. */
export type StreamEntry = [string, string[]];

export class EventReader {
  /** Undefined once the watch is established. Never rejects. */
  starting: Promise<void> | undefined;
  /**
   * Resolves once the watch is established or the reader is closed. It never rejects, because `waitUntilFinished`
   * would end the process. BullMQ emits the errors of `read`, and calls that again.
   */
  readonly ready: Promise<void>;
  readonly #queue: MeshQueue;
  readonly #confirm: () => Promise<unknown>;
  readonly #onError: (error: Error) => void;
  readonly #afterMs: number;
  readonly #closing = new AbortController();
  /** Resolves the calls of `catchUp`, by the text of their notice. */
  readonly #markers = new Map<string, () => void>();
  readonly #readiness = Promise.withResolvers<void>();
  #steps: AsyncIterator<WatchStep> | undefined;
  #first: Promise<StreamEntry[]> | undefined;
  /** "<index>-<position>" of a change, followed by ".<n>" if that change has more events than the first n. */
  #lastEventId: string | undefined;

  /**
   * @param lastEventId default: only new events
   * @param confirm rejects if the queue belongs to another application
   */
  constructor(
    queue: MeshQueue,
    lastEventId: string | undefined,
    confirm: () => Promise<unknown>,
    onError: (error: Error) => void,
  ) {
    this.#queue = queue;
    this.#confirm = confirm;
    this.#onError = onError;
    this.ready = this.#readiness.promise;
    // An ID from Redis starts with a time.
    const time = /^\d{13}\b/.exec(lastEventId ?? "")?.[0];
    this.#afterMs = time === undefined ? -Infinity : queue.session.clock.meshTimeOf(Number(time));
    this.#lastEventId = lastEventId === "$" ? undefined : time === undefined ? lastEventId : "0";
    const established = (): void => void (this.starting = undefined);
    this.#first = this.#receive();
    this.starting = this.#first.then(established, established);
  }

  /** Waits for events. Returns none once the reader is closed. */
  async read(): Promise<StreamEntry[]> {
    let entries = (await this.#first?.finally(() => (this.#first = undefined))) ?? [];
    while (entries.length === 0 && !this.#closing.signal.aborted) entries = await this.#receive();
    return this.#closing.signal.aborted ? [] : entries;
  }

  /** Resolves once the events so far have been emitted. */
  async catchUp(): Promise<void> {
    const marker = { marker: freshId() };
    const reached = new Promise<void>((resolve) =>
      this.#markers.set(JSON.stringify([marker]), resolve),
    );
    await this.#queue.transact([this.#queue.publish(marker)]);
    if (!this.#closing.signal.aborted) await reached;
  }

  close(): void {
    this.#closing.abort();
    this.#readiness.resolve();
    for (const resolve of this.#markers.values()) resolve();
  }

  async #receive(): Promise<StreamEntry[]> {
    try {
      const isFirst = this.#steps === undefined;
      const step = (this.#steps ??= this.#watch()).next();
      const [next] = await Promise.all([step, isFirst && this.#confirm()]);
      this.#readiness.resolve();
      if (next.done === true) return [];
      if (next.value.kind === "changes") {
        await this.#confirm();
        return next.value.changes.flatMap((change) => this.#entriesOf(change));
      }
      if (!isFirst)
        this.#onError(new Error("events were missed, because the mesh no longer retains them"));
      for (const resolve of this.#markers.values()) resolve();
      return [];
    } catch (error) {
      void this.#steps?.return?.().catch(() => undefined);
      this.#steps = undefined;
      if (this.#closing.signal.aborted) return [];
      throw toClientError(error);
    }
  }

  #watch(): AsyncIterator<WatchStep> {
    const [id, partial] = this.#lastEventId?.split(".") ?? [];
    const after =
      id === undefined ? undefined : positionAfter(id === "0-0" || id === "0" ? "0" : id);
    if (id !== undefined && after === undefined)
      throw unsupported(`the lastEventId ${id}`, "pass the ID of an event from this backend");
    const from = after && { ...after, position: after.position - Number(partial !== undefined) };
    const { session, meshName: queue, taskType: type } = this.#queue;
    const steps = session.watch.listen({ queue, type, from }, this.#closing.signal);
    return steps[Symbol.asyncIterator]();
  }

  #entriesOf(change: Change): StreamEntry[] {
    const { notice, details, index, position } = change;
    if (notice === undefined && details === undefined) return [];
    const reached = notice === undefined ? undefined : this.#markers.get(notice);
    // BullMQ emits the events of this batch before the next turn of the event loop.
    if (reached !== undefined && this.#markers.delete(notice ?? "")) setImmediate(reached);
    const id = `${index}-${position}`;
    const seenCount =
      this.#lastEventId?.startsWith(`${id}.`) === true
        ? Number(this.#lastEventId.slice(id.length + 1))
        : 0;
    this.#lastEventId = id;
    if (change.atMs < this.#afterMs) return [];
    const events = notice === undefined ? eventsOfChange(change) : eventsOfNotice(notice);
    if (notice !== undefined && details?.taskId && details.result === undefined)
      this.#onError(new Error(`the result of job ${details.externalId} is no longer available`));
    const valueOf = (value: JobEvent[string]): string => {
      if (value === FROM_MESH.subjectId) return details?.externalId ?? "";
      if (value === FROM_MESH.number) return String(details?.number);
      return value === FROM_MESH.result ? decodeResult(details?.result) : String(value);
    };
    return events
      .map((event, n): StreamEntry => [
        n === events.length - 1 ? id : `${id}.${n + 1}`,
        Object.entries(event).flatMap(([name, value]) => [name, valueOf(value)]),
      ])
      .slice(seenCount);
  }
}

/** Ignores an invalid notice, because other clients can publish any text. */
function eventsOfNotice(text: string): JobEvent[] {
  try {
    return [JSON.parse(text) as JobEvent | null]
      .flat()
      .filter((event) => typeof event?.["event"] === "string") as JobEvent[];
  } catch {
    return [];
  }
}

/** The events of a change that no transaction asked for. A cancelled job is removed without one. */
function eventsOfChange({ status, ended, details }: Change): JobEvent[] {
  const jobId = FROM_MESH.subjectId;
  const { previous = TaskState.UNSPECIFIED, runAtMs = 0 } = details ?? {};
  const waiting = { event: "waiting", jobId };
  if (status === TaskStatus.COMPLETED)
    return [{ event: "completed", jobId, returnvalue: FROM_MESH.result, prev: "active" }];
  if (status === TaskStatus.DEAD)
    return [{ event: "failed", jobId, failedReason: ended?.error ?? "", prev: "active" }];
  if (status === TaskStatus.CANCELLED) return [];
  if (ended?.outcome === AttemptOutcome.LOST || ended?.outcome === AttemptOutcome.LAPSED)
    return [
      { ...waiting, prev: "active" },
      { event: "stalled", jobId },
    ];
  if (status === TaskStatus.SCHEDULED) return [{ event: "delayed", jobId, delay: runAtMs }];
  // A job that was handed back before it started was never reported as active.
  if (previous === TaskState.RUNNING)
    return ended === undefined ? [] : [{ ...waiting, prev: "active" }];
  const prev = previous === TaskState.CANCELLED ? "failed" : JOB_STATES.get(previous);
  return [prev === undefined ? waiting : { ...waiting, prev }];
}
