// Drives the Raft core from the event loop. All inputs of one turn form a batch that shares an append message
// and a disk sync. The driver sends each `Ready` batch's messages, persists its write and passes the rest to
// its owner.
import { setImmediate as nextTurn } from "node:timers/promises";
import type { RaftEvent, LogIndex, RaftCore, Ready, Write } from "./core/index.js";
import { NodeStopped } from "./errors.js";
import type { RaftTransport } from "./node-options.js";
import type { DurableLog } from "./storage/durable-log.js";

export interface CoreDriverOptions {
  readonly core: RaftCore;
  readonly log: Pick<DurableLog, "write" | "lost">;
  readonly transport: RaftTransport;
  /** Called after each write that appended entries. The log is durable up to `index`. */
  readonly onPersisted: (index: LogIndex) => void;
  /** Called before the batch is sent, so events are recorded before peers can act on them. */
  readonly onRaftEvents: (events: readonly RaftEvent[]) => void;
  /** Called for each batch, after its messages are sent and its write has started. */
  readonly onReady: (ready: Ready) => void;
  /** Called once if a Raft invariant is violated or the disk fails. The owner must then call `halt`. */
  readonly onFatal: (error: unknown) => void;
}

export class CoreDriver {
  readonly #options: CoreDriverOptions;
  readonly #stopping = new AbortController();
  #pendingWrites: Write[] = [];
  #writing: Promise<void> | undefined;
  #writeStartedAtMs: number | undefined;
  /** Whether messages were passed to the transport in this turn. */
  #isSending = false;
  #scheduled: NodeJS.Immediate | undefined;

  constructor(options: CoreDriverOptions) {
    this.#options = options;
  }

  /** Aborted by `halt`. */
  get signal(): AbortSignal {
    return this.#stopping.signal;
  }

  get isStopped(): boolean {
    return this.#stopping.signal.aborted;
  }

  /** The age of the write in flight, or 0. */
  get pendingWriteMs(): number {
    return this.#writeStartedAtMs === undefined ? 0 : performance.now() - this.#writeStartedAtMs;
  }

  /**
   * Fails the driver if it loses access to the disk. Even an idle server must not lead or vote without its
   * disk.
   */
  watchDisk(): void {
    const { lost } = this.#options.log;
    lost?.addEventListener("abort", () => this.fail(lost.reason), { signal: this.signal });
  }

  /** Stops all inputs, sends and writes. A write in flight still finishes. */
  halt(): void {
    this.#stopping.abort();
    clearImmediate(this.#scheduled);
  }

  /** Resolves when the write in flight has finished. */
  async settled(): Promise<void> {
    await this.#writing;
  }

  /**
   * Calls the core. If the call throws, fails the driver and rethrows the error.
   * @throws NodeStopped
   */
  guard<T>(call: () => T): T {
    if (this.isStopped) throw new NodeStopped();
    try {
      return call();
    } catch (error) {
      this.fail(error);
      throw error;
    }
  }

  /** Passes an input to the core, unless the driver has stopped. */
  input(step: () => void): void {
    if (this.isStopped) return;
    try {
      step();
    } catch (error) {
      this.fail(error);
      return;
    }
    this.scheduleIfReady();
  }

  /** Like `schedule`, for inputs that usually produce no output, such as a tick. */
  scheduleIfReady(): void {
    if (this.#options.core.hasReady()) this.schedule();
  }

  /**
   * Schedules processing of the core's output for the end of this turn.
   * @param isLastInput no more input is expected in this turn, so process the output now
   */
  schedule(isLastInput = false): void {
    if (this.isStopped) return;
    if (isLastInput) queueMicrotask(this.#startBatch);
    else this.#scheduled ??= setImmediate(this.#startBatch);
  }

  readonly #startBatch = (): void => {
    clearImmediate(this.#scheduled);
    this.#scheduled = undefined;
    this.#isSending = false;
    this.#drive();
  };

  fail(error: unknown): void {
    if (!this.isStopped) this.#options.onFatal(error);
  }

  #drive(): void {
    const { core } = this.#options;
    try {
      while (!this.isStopped && core.hasReady()) {
        const ready = core.ready();
        this.#handle(ready);
        // Yield, because callers waiting for these entries may propose more in this turn. The append for those
        // proposals then also carries the new commit index.
        if (ready.committed.length > 0) {
          this.scheduleIfReady();
          return;
        }
      }
    } catch (error) {
      this.fail(error);
    }
  }

  #handle(ready: Ready): void {
    if (ready.events.length > 0) this.#options.onRaftEvents(ready.events);
    if (ready.messages.length > 0) {
      this.#options.transport.send(ready.messages);
      this.#isSending = true;
    }
    if (ready.write !== undefined) {
      this.#pendingWrites.push(ready.write);
      this.#writing ??= this.#flushWrites();
    }
    this.#options.onReady(ready);
  }

  /** Flushes pending writes until none remain, with one sync per group. */
  async #flushWrites(): Promise<void> {
    const { core, log, transport, onPersisted } = this.#options;
    try {
      while (this.#pendingWrites.length > 0) {
        const pendingWrites = await this.#takeWrites();
        this.#writeStartedAtMs = performance.now();
        const outcomes = await log.write(pendingWrites);
        this.#writeStartedAtMs = undefined;
        if (this.isStopped) return;
        pendingWrites.forEach((write, position) => {
          if (outcomes[position] === "snapshot-corrupt")
            core.persistedButSnapshotCorrupt(write.sequence);
          else core.persisted(write.sequence);
          if (write.messagesAfter.length > 0) transport.send(write.messagesAfter);
        });
        const last = pendingWrites.findLast(({ entries }) => entries.length > 0)?.entries.at(-1);
        if (last !== undefined) onPersisted(last.index);
        // Deliver the commits that this write enabled before waiting for the next write.
        this.#drive();
      }
    } catch (error) {
      this.fail(error);
    } finally {
      this.#writing = undefined;
    }
  }

  /** The transport sends on the next turn. Waiting for it lets replication overlap with the disk sync. */
  async #takeWrites(): Promise<readonly Write[]> {
    if (this.#isSending) await nextTurn();
    const pendingWrites = this.isStopped ? [] : this.#pendingWrites;
    this.#pendingWrites = [];
    return pendingWrites;
  }
}
