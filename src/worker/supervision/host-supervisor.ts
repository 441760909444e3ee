// Keeps a node's handler host running: restarts it with a backoff, and replaces it when the code changes.
import type { BlockingType } from "../../gen/mesh/v1/blocking_type.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { type HandlerPlace, type PlacedAttempt, PlaceEvents } from "../attempts/handler-place.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { HostedType } from "../protocol/messages.js";
import { machineMs } from "../attempts/machine-clock.js";
import { NOT_STARTED } from "../protocol/stuck-watch.js";
import { HostLife, type HostLifeListener, type HostLifeOptions } from "./host-life.js";
import type { Author } from "./host-verdict.js";

/** The restart delay after the second consecutive exit. It doubles with each further exit. */
const FIRST_WAIT_MS = 500;
const MAX_WAIT_MS = 30_000;
/** A host that has run for this long is no longer considered to be in a crash loop. */
const STEADY_MS = 30_000;

export interface HostSupervisorOptions extends HostLifeOptions {
  readonly logger: Pick<Logger, "info" | "warn">;
}

/** The host status that is reported to the mesh. */
export interface HostStatus {
  /** Whether the host is currently unable to start attempts. */
  readonly isHeld: boolean;
  /** A description of the problem, or empty if there is none. */
  readonly trouble: string;
  readonly blockingTypes: readonly BlockingType[];
}

export class HostSupervisor implements HandlerPlace {
  readonly events = new PlaceEvents();
  readonly #options: HostSupervisorOptions;
  readonly #blocking = new BlockingTypes();
  readonly #onStatus = new Set<() => void>();
  readonly #onRenewed = new Set<() => void>();
  readonly #earlier = new EarlierHosts();
  #life: HostLife;
  /** The replacement host, while it loads newer code. */
  #next: HostLife | undefined;
  #types: readonly HostedType[] = [];
  #untilMs = Number.POSITIVE_INFINITY;
  #endsInARow = 0;
  #trouble = "";
  #waiting: NodeJS.Timeout | undefined;
  #steady: NodeJS.Timeout | undefined;
  #closed = false;

  private constructor(options: HostSupervisorOptions) {
    this.#options = options;
    this.#life = this.#newLife();
  }

  /**
   * Starts a host, which loads the user's module.
   *
   * @throws UserModuleError if the module is invalid
   */
  static async start(options: HostSupervisorOptions): Promise<HostSupervisor> {
    const supervisor = new HostSupervisor(options);
    try {
      supervisor.#types = await supervisor.#life.loaded;
    } catch (error) {
      await supervisor.close();
      throw error;
    }
    return supervisor;
  }

  /**
   * Starts a host with the current version of the user's module, and sends new attempts to it. The previous
   * host exits when its attempts have finished. Calls must not overlap.
   *
   * @throws UserModuleError if the module does not load. The previous host then stays in use.
   */
  async renew(): Promise<void> {
    await this.#earlier.room((earlierHosts) => {
      const message =
        "the handler reload is waiting for an attempt that uses the oldest code to finish";
      this.#options.logger.warn({ earlierHosts }, message);
    });
    if (this.#closed) return;
    const next = this.#newLife();
    this.#next = next;
    try {
      const types = await next.loaded;
      clearTimeout(this.#waiting);
      const before = this.#life;
      this.#life = next;
      this.#types = types;
      this.#earlier.add(before);
    } finally {
      this.#next = undefined;
    }
    next.granted(this.#untilMs);
    this.#isSteady();
    for (const listener of this.#onRenewed) listener();
    this.events.emit("changed");
  }

  /** Calls `listener` after a reload, which may have changed the types. */
  onRenewed(listener: () => void): void {
    this.#onRenewed.add(listener);
  }

  /** The types of the user's module. */
  get types(): readonly HostedType[] {
    return this.#types;
  }

  get hasFree(): boolean {
    return this.#life.isFree;
  }

  get refusal(): string | undefined {
    if (this.#life.attempts.stuck !== undefined) return NOT_STARTED;
    if (this.#life.isReady || this.#endsInARow < 2) return undefined;
    return "the node's handler host is restarting";
  }

  drain(): void {
    this.#life.attempts.drain();
    this.#earlier.drain();
  }

  status(): HostStatus {
    return {
      isHeld: this.refusal !== undefined,
      trouble: this.#life.attempts.stuck ?? this.#trouble,
      blockingTypes: this.#blocking.list(),
    };
  }

  /** Calls `listener` when the status has changed. */
  onStatus(listener: () => void): void {
    this.#onStatus.add(listener);
  }

  /**
   * Called when the node's lease is extended or ends.
   * @param leftMs the remaining time in milliseconds
   */
  granted(leftMs: number): void {
    this.#untilMs = machineMs() + leftMs;
    this.#life.granted(this.#untilMs);
    this.#earlier.granted(this.#untilMs);
  }

  async run(attempt: PlacedAttempt): Promise<AttemptResult> {
    const life = this.#life;
    this.#earlier.occupied(life, 1);
    try {
      return await life.attempts.run(attempt);
    } finally {
      this.#earlier.occupied(life, -1);
    }
  }

  async close(): Promise<void> {
    this.#closed = true;
    clearTimeout(this.#waiting);
    clearTimeout(this.#steady);
    await Promise.all([this.#life.stop(), this.#next?.stop(), this.#earlier.close()]);
  }

  #newLife(): HostLife {
    const listener: HostLifeListener = {
      events: this.events,
      stuckChanged: () => {
        if (life.attempts.stuck !== undefined) {
          this.#options.logger.warn(
            {},
            `the handler host takes no new tasks: ${life.attempts.stuck}`,
          );
        }
        this.#statusChanged();
      },
      blocked: ({ type, taskId }, forMs) => this.#blockedBy(type, taskId, forMs),
      printed: (assignment, stream, text) => {
        const { taskId, type: taskType, attempt } = assignment ?? {};
        this.#options.logger.info({ taskId, taskType, attempt, stream }, text);
      },
      ended: ({ why, culprit }) => {
        if (!this.#closed && life === this.#life) this.#ended(why, culprit);
      },
    };
    const life = new HostLife(this.#options, this.#untilMs, listener);
    // The host's exit also reports this failure.
    life.loaded.catch(() => undefined);
    return life;
  }

  #blockedBy(type: string, taskId: string, forMs: number): void {
    if (!this.#blocking.note(type, forMs, performance.now())) return;
    const fields = { taskType: type, taskId, durationMs: forMs };
    const message = "a handler blocked the event loop: set `thread: true` for its type";
    this.#options.logger.warn(fields, message);
    this.#statusChanged();
  }

  #ended(why: string, culprit: Author | undefined): void {
    clearTimeout(this.#steady);
    this.#endsInARow += 1;
    const ends = this.#endsInARow;
    const waitMs = ends < 2 ? 0 : Math.min(MAX_WAIT_MS, FIRST_WAIT_MS * 2 ** (ends - 2));
    if (ends > 1) {
      this.#trouble = `the handler host has exited ${ends} times in a row, the last time because ${why}`;
    }
    const fields = { taskType: culprit?.type, taskId: culprit?.taskId, retryInMs: waitMs };
    this.#options.logger.warn(fields, `the handler host exited and is restarting: ${why}`);
    this.#waiting = setTimeout(() => this.#restart(), waitMs);
    this.events.emit("changed");
    this.#statusChanged();
  }

  #restart(): void {
    const life = this.#newLife();
    this.#life = life;
    life.loaded.then(
      (types) => {
        if (this.#closed || life !== this.#life) return;
        if (namesOf(types) !== namesOf(this.#types)) {
          const fields = { types: types.map(({ name }) => name) };
          const message = "the types in worker.handlers have changed: restart the node";
          this.#options.logger.warn(fields, message);
        }
        this.#steady = setTimeout(() => this.#isSteady(), STEADY_MS);
        this.#statusChanged();
      },
      (error: unknown) => {
        if (life !== this.#life) return;
        this.#options.logger.warn({ err: error }, "the handler host could not load the module");
      },
    );
  }

  #isSteady(): void {
    clearTimeout(this.#steady);
    this.#endsInARow = 0;
    this.#trouble = "";
    this.#statusChanged();
  }

  #statusChanged(): void {
    for (const listener of this.#onStatus) listener();
  }
}

function namesOf(types: readonly HostedType[]): string {
  return types
    .map(({ name, thread }) => JSON.stringify([name, thread]))
    .sort()
    .join();
}

// Records which types block the shared thread, how often and for how long.

/** The minimum interval between warnings about one type. */
const WARN_EVERY_MS = 60_000;

class BlockingTypes {
  /** Bounded by the types of the user's module. */
  readonly #types = new Map<string, { count: number; longestMs: number; warnedAtMs: number }>();

  /** @returns whether to log a warning. Warnings are rate-limited per type. */
  note(type: string, forMs: number, nowMs: number): boolean {
    const known = this.#types.get(type) ?? {
      count: 0,
      longestMs: 0,
      warnedAtMs: Number.NEGATIVE_INFINITY,
    };
    this.#types.set(type, known);
    known.count += 1;
    known.longestMs = Math.max(known.longestMs, forMs);
    if (nowMs - known.warnedAtMs < WARN_EVERY_MS) return false;
    known.warnedAtMs = nowMs;
    return true;
  }

  list(): BlockingType[] {
    return [...this.#types].map(([type, { count, longestMs }]) => ({ type, count, longestMs }));
  }
}

// The hosts that a reload has replaced. Each keeps running until its attempts have finished.

/** The maximum number of replaced hosts. Each has its own heap. */
const MAX_EARLIER_HOSTS = 4;

class EarlierHosts {
  readonly #running = new Map<HostLife, number>();
  readonly #earlier = new Set<HostLife>();
  readonly #onEnded = new Set<() => void>();

  /** Called when an attempt starts or finishes in the host. */
  occupied(life: HostLife, change: 1 | -1): void {
    const running = (this.#running.get(life) ?? 0) + change;
    if (running === 0) this.#running.delete(life);
    else this.#running.set(life, running);
    if (running === 0 && this.#earlier.has(life)) void this.#end(life);
  }

  /** Retires a host that takes no more attempts. */
  add(life: HostLife): void {
    this.#earlier.add(life);
    if (!this.#running.has(life)) void this.#end(life);
  }

  /**
   * Resolves when the number of replaced hosts is below the limit.
   * @param wait called if this must wait for a host to exit
   */
  async room(wait: (count: number) => void): Promise<void> {
    if (this.#earlier.size >= MAX_EARLIER_HOSTS) wait(this.#earlier.size);
    while (this.#earlier.size >= MAX_EARLIER_HOSTS) {
      await new Promise<void>((resolve) => this.#onEnded.add(resolve));
    }
  }

  /** Called when the node's lease is extended or ends. */
  granted(untilMs: number): void {
    for (const life of this.#earlier) life.granted(untilMs);
  }

  drain(): void {
    for (const life of this.#earlier) life.attempts.drain();
  }

  /** Stops the hosts. Their handlers must all have been aborted. */
  async close(): Promise<void> {
    await Promise.all(Array.from(this.#earlier, (life) => this.#end(life)));
  }

  async #end(life: HostLife): Promise<void> {
    await life.stop();
    this.#earlier.delete(life);
    for (const ended of this.#onEnded) ended();
    this.#onEnded.clear();
  }
}
