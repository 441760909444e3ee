// One external worker of the mesh. A BullMQ worker has one lane, or more if it runs more jobs than one has slots.
//
// It runs in the application's thread, so an application with forty workers does not need forty threads. As
// with BullMQ's locks, a processor that blocks the event loop for longer than the lease loses its job.
import { UNSTARTED } from "../../contract/worker-protocol.js";
import type { AttemptEnding, HeldAttempt } from "../../gen/mesh/v1/external_worker_service.js";
import type { WorkerOutlook } from "../../gen/mesh/v1/transaction.js";
import type { TaskAssignment } from "../../worker/attempts/executor/attempt.js";
import { machineMs } from "../../worker/attempts/builtins.js";
import { type AttemptResult, failureOf, handedBack } from "../../worker/attempts/outcome.js";
import { AttemptRunner } from "../../worker/host/attempt-runner.js";
import { BatchSender } from "../../worker/protocol/batch-sender.js";
import type { Assign, AttemptEvent } from "../../worker/protocol/messages.js";
import { SharedCell } from "../../worker/protocol/shared-cell.js";
import type { Capacity, ToApplication } from "../worker/messages.js";
import { WatchedAttempts } from "../../worker/protocol/watched-attempts.js";
import { MeshWorker } from "../worker/thread/mesh-worker.js";
import { WorkerGroup } from "../worker/thread/worker-group.js";
import { Outlook } from "./outlook.js";
import type { Session } from "./session.js";

/** Shorter waits for a rate limit are not worth a message. */
const THROTTLE_MS = { min: 1_000, max: 2 ** 31 };
const groups = new WeakMap<Session, WorkerGroup>();

export interface LaneOptions {
  readonly name: string;
  readonly queue: string;
  readonly type: string;
  readonly leaseMs: number;
  readonly labels: readonly string[];
  /** The worker attaches once this resolves, and never if it rejects. */
  readonly admitted: Promise<void>;
  /** Called when a task may have arrived or become startable. */
  readonly onChange: () => void;
  readonly onError: (error: Error) => void;
}

export interface Attempt {
  readonly lane: Lane;
  readonly assignment: TaskAssignment;
  /** Whether other tasks were pending when the attempt ended, if the mesh was asked. */
  leftBacklog?: boolean;
  /** Set when it ends, unless the leader has omitted it. */
  outlook?: WorkerOutlook | undefined;
  /** False once the attempt has ended or the mesh has revoked it. */
  readonly isHeld: () => boolean;
  /** Returns the task to its queue, and resolves once the attempt has ended. Transactions end it in any other way. */
  readonly handBack: (reason: string, lost: boolean) => Promise<void>;
  /** Like `handBack`, but the task fails without a retry. */
  readonly fail: (message: string) => Promise<void>;
  readonly progress: (percent: number | undefined, data: string | undefined) => void;
}

export class Lane {
  /** Resolves once the worker has attached to the leader or has been closed. */
  readonly attached: Promise<void>;
  /** Undefined until the worker has attached. */
  workerId: string | undefined;
  readonly outlook = new Outlook();
  readonly #options: LaneOptions;
  readonly #cell = new SharedCell();
  readonly #application = new WatchedAttempts<ToApplication>(
    (batch) => this.#receive(batch),
    this.#cell,
  );
  readonly #outbox = new BatchSender<AttemptEvent>((events) => {
    for (const event of events) this.#application.handle(event);
  });
  readonly #runner = new AttemptRunner({
    outbox: this.#outbox,
    createMap: () => new Map(),
    cell: this.#cell,
    reportsTimes: true,
  });
  /** The started attempts that the log has not ended, by `keyOf`. One with a pending hand-back has `resolve`. */
  readonly #started = new Map<string, { assignment: HeldAttempt; resolve?: () => void }>();
  #opened: Promise<void> | undefined;
  #worker: MeshWorker | undefined;
  #capacity: Capacity = { slots: 1, isPaused: true };
  /** A busy machine can fail the first tries of many workers that start together. */
  readonly #reportsErrorsFromMs: number;
  #isClosed = false;
  readonly #attachment = Promise.withResolvers<void>();

  constructor(session: Session, options: LaneOptions) {
    this.#options = options;
    this.#reportsErrorsFromMs = performance.now() + session.timeoutMs;
    this.attached = this.#attachment.promise;
    const open = (): Promise<void> | undefined =>
      this.#isClosed ? undefined : (this.#opened = this.#open(session));
    // The backend reports why a worker is not admitted.
    options.admitted
      .then(open, () => undefined)
      .catch((error: unknown) => {
        if (!this.#isClosed) options.onError(error as Error);
      });
  }

  get isPaused(): boolean {
    return this.#capacity.isPaused;
  }

  /** The fence of the task that can start next, or Infinity if none can. */
  get nextFence(): number {
    return this.nextAssignment?.fence ?? Infinity;
  }

  get nextAssignment(): TaskAssignment | undefined {
    return this.#nextStartable()?.assignment;
  }

  get hasUnstarted(): boolean {
    return this.#runner.waiting.size > 0;
  }

  /** The tasks that have not started, in order. */
  get assignments(): TaskAssignment[] {
    return Array.from(this.#runner.waiting, ([, { assignment }]) => assignment);
  }

  /** Starts accepting tasks, with this many slots. The worker stays paused once it is closed. */
  open(slots: number): void {
    this.#setCapacity({ slots, isPaused: this.#isClosed });
  }

  /**
   * Stops accepting tasks, and hands back those that have not started.
   * @param waitMs how long a rate limit blocks, during which the mesh does not report a missing worker
   */
  pause(waitMs = 0): void {
    const throttledMs =
      waitMs < THROTTLE_MS.min
        ? this.#capacity.throttledMs
        : Math.min(Math.ceil(waitMs), THROTTLE_MS.max);
    this.#setCapacity({ ...this.#capacity, isPaused: true, throttledMs });
    this.#runner.handBackWaiting(UNSTARTED);
  }

  confirmCapacity(): Promise<void> | undefined {
    return this.#worker?.confirmCapacity();
  }

  /** Starts the oldest task, if one may start. */
  start(): Attempt | undefined {
    for (let assign = this.#nextStartable(); assign !== undefined; assign = this.#nextStartable()) {
      const { promise: result, resolve: settle } = Promise.withResolvers<AttemptResult>();
      if (this.#runner.start(assign, () => result)) return this.#attemptOf(assign, settle);
    }
    return undefined;
  }

  /** Resolves once the reports are durable or the wait for them has timed out. See `MeshWorker.stop`. */
  async close(abandons: boolean): Promise<void> {
    this.#isClosed = true;
    this.pause();
    await this.#opened?.catch(() => undefined);
    // The last reports need a few more microtasks to reach the outbox.
    await new Promise((resolve) => setImmediate(resolve));
    this.#outbox.flush();
    // These are abandoned, or a transaction has ended them, which a follower may report only at the next heartbeat.
    const unreported = [...this.#started.values()].filter(({ resolve }) => resolve === undefined);
    const attempts = unreported.map(({ assignment }) => assignment);
    await this.#worker?.stop(0, attempts, abandons);
    for (const { resolve } of this.#started.values()) resolve?.();
    this.#attachment.resolve();
  }

  async #open(session: Session): Promise<void> {
    const { credentials, directory } = await session.prepareConnection();
    if (this.#isClosed) return;
    const mesh = { directory, channel: credentials.channel };
    const group = groups.get(session) ?? new WorkerGroup(mesh);
    groups.set(session, group);
    this.#worker = new MeshWorker({
      mesh,
      group,
      setting: {
        ...this.#capacity,
        name: this.#options.name,
        types: [this.#options.type],
        queues: [this.#options.queue],
        labels: this.#options.labels,
        leaseMs: this.#options.leaseMs,
        fastTakeover: true,
        // A job that waits in the worker could not be removed or overtaken.
        prefetch: false,
        cell: this.#cell.buffer,
      },
      application: this.#application,
      onAssignments: (message) => this.outlook.recordAssignments(message),
      onAttemptsEnded: (attempts) => this.#handleFinishedAttempts(attempts),
      isReportAwaited: () => true,
      isUnstarted: (attempt) => !this.#started.has(keyOf(attempt)),
      // BullMQ cannot stop a processor, so giving up a job early would only make it run twice.
      outlivesWitnesses: true,
    });
    this.#worker.start();
  }

  #setCapacity(capacity: Capacity): void {
    const { slots, isPaused, throttledMs } = this.#capacity;
    const hasSameSlots = capacity.slots === slots && capacity.isPaused === isPaused;
    if (hasSameSlots && capacity.throttledMs === throttledMs) return;
    this.#capacity = capacity;
    this.outlook.invalidate();
    this.#worker?.setCapacity(capacity);
  }

  #receive(batch: readonly ToApplication[]): void {
    for (const message of batch) {
      switch (message.kind) {
        case "ping":
          this.#application.handle({ kind: "pong" });
          break;
        case "attached":
          this.workerId = message.workerId;
          this.outlook.reset();
          this.#attachment.resolve();
          break;
        case "said":
          // As with Redis, failing to connect is an error. BullMQ reports later problems in its own way.
          if (this.workerId || this.#isClosed || performance.now() < this.#reportsErrorsFromMs)
            break;
          if (message.line.level === "warn" && !("stallMs" in message.line.fields))
            this.#options.onError(new Error(message.line.message));
          break;
        case "refused":
          this.#options.onError(new Error(`the mesh rejected the worker: ${message.message}`));
          break;
        case "stopped":
          break;
        default:
          this.#runner.handle(message);
          if (message.kind === "assign" && this.#capacity.isPaused)
            this.#runner.handBack(message.number, UNSTARTED);
      }
    }
    this.#options.onChange();
  }

  #nextStartable(): Assign | undefined {
    for (const [, assign] of this.#runner.waiting)
      return this.#runner.mayStart && machineMs() < this.#cell.leaseUntilMs ? assign : undefined;
    return undefined;
  }

  #attemptOf({ number, assignment }: Assign, settle: (result: AttemptResult) => void): Attempt {
    this.#started.set(keyOf(assignment), { assignment });
    this.outlook.settle(assignment.taskId);
    let isHeld = true;
    this.#runner.running.get(number)?.onRequested((reason) => {
      isHeld = false;
      settle(handedBack(reason));
    });
    const end = (result: AttemptResult): Promise<void> => {
      if (!isHeld) return Promise.resolve();
      isHeld = false;
      settle(result);
      return new Promise((resolve) =>
        this.#started.set(keyOf(assignment), { assignment, resolve }),
      );
    };
    return {
      lane: this,
      assignment,
      isHeld: () => isHeld,
      handBack: (reason, lost) => end({ kind: "handed-back", reason, lost }),
      fail: (message) =>
        end({ kind: "failure", failure: { ...failureOf(new Error(message)), retryable: false } }),
      progress: (percent, data) => this.#outbox.add({ kind: "progress", number, percent, data }),
    };
  }

  #handleFinishedAttempts(attempts: readonly AttemptEnding[]): void {
    for (const attempt of attempts) {
      const key = keyOf(attempt);
      // A task that was returned is pending again.
      if (!this.#started.has(key)) this.outlook.invalidate();
      this.outlook.settle(attempt.taskId);
      this.#started.get(key)?.resolve?.();
      this.#started.delete(key);
    }
  }
}

function keyOf({ taskId, fence }: HeldAttempt): string {
  return `${taskId} ${fence}`;
}
