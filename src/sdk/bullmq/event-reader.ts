// Derives BullMQ's events from a watch of the queue. State changes come from the mesh, whichever client caused
// them. The other events are notices that the backends publish.
import { positionAfter, type WatchStep } from "../../rpc/calls/task-watch.js";
import { AttemptOutcome, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { WatchTasksResponse as Change } from "../../gen/mesh/v1/task_service.js";
import { toClientError } from "../../rpc/calls/client-errors.js";
import { unsupported } from "./errors.js";
import { attemptsOf, resultOf, type StoredJob } from "./job-format.js";
import { jobsOf } from "./jobs.js";
import type { MeshQueue } from "./mesh-queue.js";
import type { Notice } from "./variables.js";

/** The ID of an event, and its alternating field names and values. */
export type StreamEntry = [string, string[]];

/** Maximum number of unfinished jobs whose last state is remembered. */
const MAX_TRACKED_JOBS = 100_000;
/** Maximum number of changes whose jobs are looked up together. */
const MAX_BATCH = 1_000;

interface TrackedJob {
  readonly jobId: string;
  readonly state: string;
}

export class EventReader {
  readonly #queue: MeshQueue;
  readonly #onError: (error: Error) => void;
  readonly #closing = new AbortController();
  readonly #trackedJobs = new Map<string, TrackedJob>();
  readonly #changes: Change[] = [];
  #steps: AsyncIterator<WatchStep> | undefined;
  #pendingReceive: Promise<void> | undefined;
  #lastEventId: string | undefined;
  #isEstablished = false;
  /** Whether a job has finished since the queue was last reported as drained. */
  #hasFinishedJobs = false;

  /** @param lastEventId default: only new events */
  constructor(queue: MeshQueue, lastEventId: string | undefined, onError: (error: Error) => void) {
    this.#queue = queue;
    this.#onError = onError;
    this.#lastEventId = lastEventId === "$" ? undefined : lastEventId;
  }

  /** Resolves once the watch is established. */
  async ready(): Promise<void> {
    if (!this.#isEstablished) await this.#receive();
  }

  /** Waits for events. Returns none once the reader is closed. */
  async read(): Promise<StreamEntry[]> {
    while (this.#changes.length === 0 && !this.#isClosed()) await this.#receive();
    // The changes stay in the buffer if the lookup fails.
    const changes = this.#changes.slice(0, MAX_BATCH);
    if (this.#isClosed()) return [];
    this.#receive().catch(() => undefined);
    const entries = await this.#entriesOf(changes);
    this.#changes.splice(0, changes.length);
    return this.#isClosed() ? [] : entries;
  }

  close(): void {
    this.#closing.abort();
  }

  #isClosed(): boolean {
    return this.#closing.signal.aborted;
  }

  /** Receives the next message of the watch, and more while a lookup is in flight. */
  #receive(): Promise<void> {
    return (this.#pendingReceive ??= this.#receiveOnce().finally(() => {
      this.#pendingReceive = undefined;
      const { length } = this.#changes;
      if (length > 0 && length < MAX_BATCH && this.#steps !== undefined && !this.#isClosed())
        this.#receive().catch(() => undefined);
    }));
  }

  async #receiveOnce(): Promise<void> {
    try {
      const isFirst = !this.#isEstablished;
      const next = await (this.#steps ??= this.#watch()).next();
      if (next.done === true) return;
      const { value } = next;
      this.#isEstablished = true;
      if (value.kind === "changes") this.#changes.push(...value.changes);
      else if (!isFirst)
        this.#onError(new Error("events were missed, because the mesh no longer retains them"));
    } catch (error) {
      this.#steps = undefined;
      throw toClientError(error);
    }
  }

  #watch(): AsyncIterator<WatchStep> {
    const id = this.#lastEventId;
    const from = id === undefined ? undefined : positionAfter(id === "0-0" ? "0" : id);
    if (id !== undefined && from === undefined)
      throw unsupported(`the lastEventId ${id}`, "pass the ID of an event from this backend");
    const { session, meshName: queue, taskType: type } = this.#queue;
    const request = { ids: [], type, queue, from, notices: true };
    const steps = session.watch(request, this.#closing.signal);
    return steps[Symbol.asyncIterator]();
  }

  async #entriesOf(changes: readonly Change[]): Promise<StreamEntry[]> {
    const queue = this.#queue;
    const ids = new Set(changes.filter((change) => this.#needsJob(change)).map(({ id }) => id));
    const hasFinished = changes.some(
      ({ status }) => status === TaskStatus.COMPLETED || status === TaskStatus.DEAD,
    );
    const [tasks, status] = await Promise.all([
      queue.tasks([...ids]),
      hasFinished ? queue.status() : undefined,
    ]);
    const jobs = new Map((await jobsOf(queue, tasks)).map((job) => [job.task.id, job]));
    const entries = changes.flatMap((change) =>
      this.#eventsOf(change, jobs.get(change.id)).map((event) => entryOf(change, event)),
    );
    const last = changes.at(-1);
    const isEmpty = status?.counts?.pending === 0 && status.counts.running === 0;
    const isLatest = this.#changes
      .slice(changes.length)
      .every(({ notice }) => notice !== undefined);
    if (last !== undefined && this.#hasFinishedJobs && isEmpty && isLatest) {
      this.#hasFinishedJobs = false;
      entries.push(entryOf(last, { event: "drained" }));
    }
    if (last !== undefined) this.#lastEventId = `${last.index}-${last.position}`;
    return entries;
  }

  #needsJob({ id, status, notice }: Change): boolean {
    if (notice !== undefined || status === TaskStatus.CANCELLED) return false;
    return !(
      this.#trackedJobs.has(id) &&
      (status === TaskStatus.RUNNING || status === TaskStatus.PENDING)
    );
  }

  /** @param job the job's current state, which may be newer than the change */
  #eventsOf(change: Change, job: StoredJob | undefined): Notice[] {
    const { id, status, notice } = change;
    if (notice !== undefined) return noticeOf(notice);
    const trackedJob = this.#trackedJobs.get(id);
    this.#trackedJobs.delete(id);
    const jobId = trackedJob?.jobId ?? job?.envelope.id ?? this.#queue.taskIds.jobIdOf(id);
    if (status === TaskStatus.COMPLETED || status === TaskStatus.DEAD) {
      this.#hasFinishedJobs = true;
      if (job !== undefined) return finalEvents(change, job);
      this.#onError(
        new Error(
          `job ${jobId ?? `of task ${id}`} finished, and was removed before its outcome could be read`,
        ),
      );
      return [];
    }
    // The backend that removes a job publishes the "removed" event itself.
    if (status === TaskStatus.CANCELLED || jobId === undefined) return [];
    const events = nonFinalEvents(change, jobId, trackedJob?.state, job);
    const { event: state = "waiting" } = events.findLast(({ event }) => event !== "stalled") ?? {};
    this.#trackedJobs.set(id, { jobId, state: String(state) });
    if (this.#trackedJobs.size > MAX_TRACKED_JOBS)
      this.#trackedJobs.delete(this.#trackedJobs.keys().next().value ?? "");
    return events;
  }
}

function entryOf({ index, position }: Change, event: Notice): StreamEntry {
  return [
    `${index}-${position}`,
    Object.entries(event).flatMap(([name, value]) => [name, String(value)]),
  ];
}

/** Parses a notice, and ignores an invalid one. Other clients can publish any text. */
function noticeOf(text: string): Notice[] {
  try {
    const notice = JSON.parse(text) as Notice | null;
    return typeof notice?.["event"] === "string" ? [notice] : [];
  } catch {
    return [];
  }
}

function finalEvents({ status, ended }: Change, job: StoredJob): Notice[] {
  const { id: jobId, opts } = job.envelope;
  if (status === TaskStatus.COMPLETED)
    return [{ event: "completed", jobId, returnvalue: resultOf(job.task), prev: "active" }];
  const { made, failedReason = ended?.error ?? "" } = attemptsOf(job);
  const failed = { event: "failed", jobId, failedReason, prev: "active" };
  return made >= (opts.attempts ?? 0)
    ? [failed, { event: "retries-exhausted", jobId, attemptsMade: made }]
    : [failed];
}

/** @param prev the job's state before the change, if this reader has seen it */
function nonFinalEvents(
  change: Change,
  jobId: string,
  prev: string | undefined,
  job: StoredJob | undefined,
): Notice[] {
  const { status, ended, workerId } = change;
  if (status === TaskStatus.RUNNING) return [{ event: "active", jobId, prev: "waiting" }];
  const waiting = { event: "waiting", jobId };
  if (ended?.outcome === AttemptOutcome.LOST || ended?.outcome === AttemptOutcome.LAPSED)
    return [
      { ...waiting, prev: "active" },
      { event: "stalled", jobId },
    ];
  if (ended !== undefined) {
    const { next, dueAtMs = change.atMs } = job?.changes.attempts ?? {};
    if (status === TaskStatus.PENDING || next === undefined)
      return [{ ...waiting, prev: "active" }];
    return [
      next === "delayed"
        ? { event: next, jobId, delay: dueAtMs }
        : { event: next, jobId, prev: "active" },
    ];
  }
  const { name = "", opts = {}, timestamp = 0, hasChildren } = job?.envelope ?? {};
  const added = { event: "added", jobId, name };
  if (status === TaskStatus.SCHEDULED) {
    if (prev !== undefined) return [];
    const delayed = { event: "delayed", jobId, delay: timestamp + (opts.delay ?? 0) };
    return [added, hasChildren === true ? { event: "waiting-children", jobId } : delayed];
  }
  if (prev === "waiting") return [];
  if (prev !== undefined) return [{ ...waiting, prev }];
  if (workerId !== "") return [{ ...waiting, prev: "failed" }];
  if (hasChildren === true) return [{ ...waiting, prev: "waiting-children" }];
  return (opts.delay ?? 0) > 0 ? [{ ...waiting, prev: "delayed" }] : [added, waiting];
}
