// Keeps a node's handler host running: restarts it with a backoff, and replaces it when the code changes.
import type { BlockingType } from "../../gen/mesh/v1/blocking_type.js";
import {
  type HandlerPlace,
  type PlacedAttempt,
  PlaceEvents,
} from "../attempts/executor/handler-place.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { HostedType } from "../protocol/messages.js";
import { machineMs } from "../attempts/builtins.js";
import { HostInstance, type HostInstanceOptions } from "./host-instance.js";
import type { TaskRef } from "./host-verdict.js";

/** The restart delay after the second consecutive exit. It doubles with each further exit. */
const FIRST_RESTART_DELAY_MS = 500;
const MAX_RESTART_DELAY_MS = 30_000;
/** A host that has run for this long is no longer considered to be in a crash loop. */
const STABLE_AFTER_MS = 30_000;
/** The maximum number of replaced hosts that still run attempts. Each has its own heap. */
const MAX_RETIRED_HOSTS = 4;
/** The minimum interval between warnings about one blocking type. */
const WARN_INTERVAL_MS = 60_000;

/** The host status that is reported to the mesh. */
export interface HostStatus {
  /** Whether the host is currently unable to start attempts. */
  readonly isUnavailable: boolean;
  /** A description of the problem, or empty if there is none. */
  readonly problem: string;
  readonly blockingTypes: readonly BlockingType[];
}

export class HostSupervisor implements HandlerPlace {
  readonly events = new PlaceEvents();
  readonly #options: HostInstanceOptions;
  /** Both are bounded by the types of the user's module. */
  readonly #blockingTypes = new Map<string, BlockingType>();
  readonly #warnedAtMs = new Map<string, number>();
  readonly #statusListeners = new Set<() => void>();
  readonly #reloadListeners = new Set<() => void>();
  /** Every host that has not exited, including one that is loading and those that a reload has replaced. */
  readonly #hosts = new Set<HostInstance>();
  /** The host that gets new attempts. */
  #host: HostInstance;
  #types: readonly HostedType[] = [];
  #untilMs = Number.POSITIVE_INFINITY;
  #consecutiveExits = 0;
  #problem = "";
  #restartTimer: NodeJS.Timeout | undefined;
  #stableTimer: NodeJS.Timeout | undefined;
  #closed = false;

  private constructor(options: HostInstanceOptions) {
    this.#options = options;
    this.#host = this.#startHost();
    this.events.on("stuck", (cause) => {
      if (cause !== undefined)
        options.logger.warn({}, `the handler host is not accepting new tasks: ${cause}`);
      this.#statusChanged();
    });
  }

  /**
   * Starts a host, which loads the user's module.
   *
   * @throws UserModuleError if the module is invalid
   */
  static async start(options: HostInstanceOptions): Promise<HostSupervisor> {
    const supervisor = new HostSupervisor(options);
    try {
      supervisor.#types = await supervisor.#host.loaded;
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
  async reload(): Promise<void> {
    const retired = [...this.#hosts].filter((host) => host !== this.#host && host.isReady);
    if (retired.length >= MAX_RETIRED_HOSTS) {
      const message =
        "the handler reload is waiting for an attempt that uses the oldest code to finish";
      this.#options.logger.warn({ earlierHosts: retired.length }, message);
      await Promise.race(retired.map((host) => host.exited));
    }
    if (this.#closed) return;
    const nextHost = this.#startHost();
    this.#types = await nextHost.loaded;
    clearTimeout(this.#restartTimer);
    const previous = this.#host;
    this.#host = nextHost;
    this.#stopIfUnused(previous);
    this.#markStable();
    for (const listener of this.#reloadListeners) listener();
    this.events.emit("changed");
  }

  /** Calls `listener` after a reload, which may have changed the types. */
  onReloaded(listener: () => void): void {
    this.#reloadListeners.add(listener);
  }

  /** The types of the user's module. */
  get types(): readonly HostedType[] {
    return this.#types;
  }

  get hasFreeSlot(): boolean {
    return this.#host.acceptsAttempts;
  }

  get rejection(): string | undefined {
    if (this.#host.isReady || this.#consecutiveExits < 2) return this.#host.attempts.rejection;
    return "the node's handler host is restarting";
  }

  drain(): void {
    for (const host of this.#hosts) host.attempts.drain();
  }

  status(): HostStatus {
    return {
      isUnavailable: this.rejection !== undefined,
      problem: this.#host.attempts.stuck ?? this.#problem,
      blockingTypes: [...this.#blockingTypes.values()],
    };
  }

  /** Calls `listener` when the status has changed. */
  onStatusChange(listener: () => void): void {
    this.#statusListeners.add(listener);
  }

  /**
   * Called when the node's lease is extended or ends.
   * @param remainingMs the remaining time in milliseconds
   */
  setLease(remainingMs: number): void {
    this.#untilMs = machineMs() + remainingMs;
    for (const host of this.#hosts) host.setLeaseExpiry(this.#untilMs);
  }

  async run(attempt: PlacedAttempt): Promise<AttemptResult> {
    const host = this.#host;
    const result = await host.attempts.run(attempt);
    this.#stopIfUnused(host);
    return result;
  }

  async close(): Promise<void> {
    this.#closed = true;
    clearTimeout(this.#restartTimer);
    clearTimeout(this.#stableTimer);
    await Promise.all(Array.from(this.#hosts, (host) => host.stop()));
  }

  #stopIfUnused(host: HostInstance): void {
    if (host !== this.#host && host.attempts.open.size === 0) void host.stop();
  }

  #startHost(): HostInstance {
    const host: HostInstance = new HostInstance(this.#options, this.#untilMs, {
      events: this.events,
      onBlocked: ({ type, taskId }, durationMs) => this.#recordBlocking(type, taskId, durationMs),
      onExit: ({ description: reason, culprit }) => {
        this.#hosts.delete(host);
        if (!this.#closed && host === this.#host) this.#handleExit(reason, culprit);
      },
    });
    this.#hosts.add(host);
    // The host's exit also reports this failure.
    host.loaded.catch(() => undefined);
    return host;
  }

  #recordBlocking(type: string, taskId: string, durationMs: number): void {
    const earlier = this.#blockingTypes.get(type) ?? { count: 0, longestMs: 0 };
    const longestMs = Math.max(earlier.longestMs, durationMs);
    this.#blockingTypes.set(type, { type, count: earlier.count + 1, longestMs });
    if (performance.now() - (this.#warnedAtMs.get(type) ?? -Infinity) < WARN_INTERVAL_MS) return;
    this.#warnedAtMs.set(type, performance.now());
    const fields = { taskType: type, taskId, durationMs };
    const message = "a handler blocked the event loop: set `thread: true` for its type";
    this.#options.logger.warn(fields, message);
    this.#statusChanged();
  }

  #handleExit(reason: string, culprit: TaskRef | undefined): void {
    clearTimeout(this.#stableTimer);
    this.#consecutiveExits += 1;
    const exits = this.#consecutiveExits;
    const waitMs =
      exits < 2 ? 0 : Math.min(MAX_RESTART_DELAY_MS, FIRST_RESTART_DELAY_MS * 2 ** (exits - 2));
    if (exits > 1) {
      this.#problem = `the handler host has exited ${exits} times in a row, the last time because ${reason}`;
    }
    const fields = { taskType: culprit?.type, taskId: culprit?.taskId, retryInMs: waitMs };
    this.#options.logger.warn(fields, `the handler host exited and is restarting: ${reason}`);
    this.#restartTimer = setTimeout(() => this.#restart(), waitMs);
    this.events.emit("changed");
    this.#statusChanged();
  }

  #restart(): void {
    const host = this.#startHost();
    this.#host = host;
    host.loaded.then(
      (types) => {
        if (this.#closed || host !== this.#host) return;
        if (namesOf(types) !== namesOf(this.#types)) {
          const fields = { types: types.map(({ name }) => name) };
          const message = "the types in worker.handlers have changed: restart the node";
          this.#options.logger.warn(fields, message);
        }
        this.#stableTimer = setTimeout(() => this.#markStable(), STABLE_AFTER_MS);
        this.#statusChanged();
      },
      (error: unknown) => {
        if (host !== this.#host) return;
        this.#options.logger.warn({ err: error }, "the handler host could not load the module");
      },
    );
  }

  #markStable(): void {
    clearTimeout(this.#stableTimer);
    this.#consecutiveExits = 0;
    this.#problem = "";
    this.#statusChanged();
  }

  #statusChanged(): void {
    for (const listener of this.#statusListeners) listener();
  }
}

function namesOf(types: readonly HostedType[]): string {
  return types
    .map(({ name, thread }) => JSON.stringify([name, thread]))
    .sort()
    .join();
}
