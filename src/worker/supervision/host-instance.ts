// One handler host, from its start to its exit, as its node sees it: loads the module, extends the lease,
// and terminates the host if it stops responding.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import { UserModuleError } from "../attempts/errors.js";
import type { PlaceEvents } from "../attempts/executor/handler-place.js";
import { startTimeout } from "../attempts/builtins.js";
import type { AttemptNumber, FromHost, HostedType, ToHost } from "../protocol/messages.js";
import { SharedCell } from "../protocol/shared-cell.js";
import { WatchedAttempts } from "../protocol/watched-attempts.js";
import { LOAD_TIMEOUT_MS } from "../attempts/user-module.js";
import { type HostCarrier, type HostExit, openThread, processCarrier } from "./carrier.js";
import { type TaskRef, type HostEvidence, type HostVerdict, verdictOf } from "./host-verdict.js";

/** The compiled entry point, because threads cannot load TypeScript. */
const THREAD_FILE = new URL("../../../dist/worker/host/host-thread.js", import.meta.url);
/** The host enforces `LOAD_TIMEOUT_MS` itself, but cannot report a timeout if the module blocks its event loop. */
const START_TIMEOUT_MS = LOAD_TIMEOUT_MS + 2_000;
/** The host gets no more attempts after this many missed heartbeats. */
const MAX_MISSED_HEARTBEATS = 2;
const MAX_FINISHED_ATTEMPTS = 1_000;

export interface HostInstanceOptions {
  readonly isolation: "thread" | "process";
  readonly userModule: string;
  readonly heapMb: number;
  /** The interval between heartbeats. */
  readonly heartbeatMs: number;
  /** A host that has not responded for this long is terminated. */
  readonly maxBlockMs: number;
  /** Replaces `maxBlockMs` once an attempt has been aborted. It is also the time that the host gets to exit. */
  readonly abortGraceMs: number;
  /** The service that handlers' spans belong to. Default: the node does not trace. */
  readonly tracing?: TracingSubject | undefined;
  readonly logger: Pick<Logger, "info" | "warn">;
}

interface HostInstanceListener {
  readonly events: PlaceEvents;
  readonly onBlocked: (owner: TaskRef, durationMs: number) => void;
  /** Called once, after the host's attempts have been settled. */
  readonly onExit: (verdict: HostVerdict) => void;
}

export class HostInstance {
  readonly attempts: WatchedAttempts<ToHost>;
  readonly #options: HostInstanceOptions;
  readonly #listener: HostInstanceListener;
  readonly #carrier: HostCarrier;
  /** Their timers and callbacks can still terminate the host. */
  readonly #finishedAttempts = new OldestFirstMap<AttemptNumber, TaskRef>();
  /** Resolves with the module's types, or rejects with a UserModuleError. */
  readonly loaded: Promise<readonly HostedType[]>;
  readonly exited: Promise<void>;
  readonly #loading = Promise.withResolvers<readonly HostedType[]>();
  #heartbeat: NodeJS.Timeout | undefined;
  readonly #stopStartTimer: () => void;
  #stopGraceTimer: (() => void) | undefined;
  #sequence = 0;
  #acknowledged = 0;
  /** Set after an abort: the grant whose acknowledgement proves that the host has received the abort. */
  #abortSequence: number | undefined;
  /** For each unacknowledged heartbeat, the last attempt that was assigned before it. */
  readonly #assignedBefore = new Map<number, AttemptNumber>();
  #untilMs: number;
  #state: "loading" | "ready" | "exited" = "loading";
  #crashReport: HostEvidence["crashReport"];
  #blockReport: HostEvidence["blocked"];

  /** @param untilMs the lease's current expiry, on the machine's clock */
  constructor(options: HostInstanceOptions, untilMs: number, listener: HostInstanceListener) {
    this.#options = options;
    this.#listener = listener;
    this.#untilMs = untilMs;
    const { isolation, heapMb, userModule, tracing } = options;
    this.loaded = this.#loading.promise;
    const cell = isolation === "thread" ? new SharedCell() : undefined;
    const settings = { userModule, cell: cell?.buffer, tracing };
    const onBatch = (batch: readonly FromHost[]): void => batch.forEach((one) => this.#handle(one));
    this.#carrier =
      isolation === "thread"
        ? openThread(THREAD_FILE, heapMb, settings, onBatch)
        : processCarrier(heapMb, settings, onBatch);
    this.exited = this.#carrier.exited.then((exit) => this.#handleExit(exit));
    this.attempts = new WatchedAttempts<ToHost>(
      (batch) => this.#send(batch),
      cell,
      listener.events,
    );
    this.#stopStartTimer = startTimeout(START_TIMEOUT_MS, () => {
      const reason = `it blocked the event loop for ${START_TIMEOUT_MS} ms while loading`;
      this.#failLoad(new UserModuleError("never_settles", userModule, reason));
    });
  }

  /** Whether the host accepts attempts now. */
  get acceptsAttempts(): boolean {
    return this.isReady && this.#missedHeartbeats < MAX_MISSED_HEARTBEATS;
  }

  get isReady(): boolean {
    return this.#state === "ready";
  }

  /**
   * Called when the node's lease is extended or ends.
   * @param untilMs the expiry, on the machine's clock
   */
  setLeaseExpiry(untilMs: number): void {
    this.#untilMs = untilMs;
    if (this.isReady) this.#grant();
  }

  /** Waits for the handlers, which must all have been aborted, and terminates the host. */
  stop(): Promise<void> {
    if (this.#state === "loading") this.#carrier.terminate();
    if (this.isReady && this.#stopGraceTimer === undefined) {
      this.attempts.send({ kind: "stop" });
      this.#stopGraceTimer = startTimeout(this.#options.abortGraceMs, () =>
        this.#carrier.terminate(),
      );
    }
    return this.exited;
  }

  get #missedHeartbeats(): number {
    return this.#sequence - this.#acknowledged;
  }

  #handle(message: FromHost): void {
    switch (message.kind) {
      case "hello":
        this.#handleHello(message.types);
        break;
      case "load-failed": {
        const { code, message: reason, type } = message;
        const errorOptions = type === undefined ? {} : { type };
        this.#failLoad(new UserModuleError(code, this.#options.userModule, reason, errorOptions));
        break;
      }
      case "acknowledged":
        this.#handleAcknowledgement(message.sequence);
        break;
      case "report": {
        const attempt = this.attempts.open.get(message.number);
        if (attempt === undefined) break;
        const { type, taskId, queue } = attempt.assignment;
        this.#finishedAttempts.set(message.number, { type, taskId, queue });
        if (this.#finishedAttempts.size > MAX_FINISHED_ATTEMPTS)
          this.#finishedAttempts.takeOldest();
        this.attempts.handle(message);
        break;
      }
      case "printed": {
        const { number, stream, text } = message;
        const { taskId, type, attempt } = this.attempts.open.get(number)?.assignment ?? {};
        this.#options.logger.info({ taskId, taskType: type, attempt, stream }, text);
        break;
      }
      case "blocked": {
        const attempt = this.attempts.open.get(message.number);
        if (attempt !== undefined) this.#listener.onBlocked(attempt.assignment, message.forMs);
        break;
      }
      case "crashed":
        this.#crashReport = message;
        break;
      default:
        this.attempts.handle(message);
    }
  }

  #handleHello(types: readonly HostedType[]): void {
    this.#stopStartTimer();
    this.#state = "ready";
    this.#loading.resolve(types);
    this.#grant();
    this.#heartbeat = setInterval(() => this.#sendHeartbeat(), this.#options.heartbeatMs);
    this.#listener.events.emit("changed");
  }

  #failLoad(error: UserModuleError): void {
    this.#stopStartTimer();
    this.#loading.reject(error);
    this.#carrier.terminate();
  }

  #handleAcknowledgement(sequence: number): void {
    const wasAccepting = this.acceptsAttempts;
    for (let heartbeat = this.#acknowledged + 1; heartbeat <= sequence; heartbeat += 1) {
      this.#assignedBefore.delete(heartbeat);
    }
    this.#acknowledged = sequence;
    if (this.#abortSequence !== undefined && sequence >= this.#abortSequence)
      this.#abortSequence = undefined;
    if (this.acceptsAttempts !== wasAccepting) this.#listener.events.emit("changed");
  }

  /** Counts heartbeats instead of elapsed time, because a node that stalled has sent none meanwhile. */
  #sendHeartbeat(): void {
    const { heartbeatMs, maxBlockMs, abortGraceMs } = this.#options;
    const silentMs = this.#missedHeartbeats * heartbeatMs;
    const heartbeatsSinceAbort =
      this.#abortSequence === undefined ? 0 : Math.max(0, this.#sequence - this.#abortSequence + 1);
    const isAbortIgnored =
      heartbeatsSinceAbort > 0 && heartbeatsSinceAbort * heartbeatMs >= abortGraceMs;
    if (silentMs >= maxBlockMs || isAbortIgnored) {
      this.#blockReport ??= {
        number: this.attempts.cell?.current,
        forMs: Math.max(silentMs, heartbeatMs),
      };
      this.#carrier.terminate();
      return;
    }
    this.#sequence += 1;
    this.#assignedBefore.set(this.#sequence, this.attempts.lastNumber);
    this.#grant();
    if (this.#missedHeartbeats === MAX_MISSED_HEARTBEATS) this.#listener.events.emit("changed");
  }

  #grant(): void {
    this.attempts.send({ kind: "grant", sequence: this.#sequence, untilMs: this.#untilMs });
  }

  #send(batch: readonly ToHost[]): void {
    if (this.#state === "exited") return;
    if (batch.some(({ kind }) => kind === "cancel")) this.#abortSequence ??= this.#sequence + 1;
    this.#carrier.send(batch);
  }

  /**
   * No attempt with a higher number has started. The host acknowledges a heartbeat before it starts attempts
   * that were sent after it.
   */
  get #startedThrough(): AttemptNumber {
    if (this.attempts.cell !== undefined) return this.attempts.cell.startedThrough;
    return this.#assignedBefore.get(this.#acknowledged + 1) ?? this.attempts.lastNumber;
  }

  #handleExit(exit: HostExit): void {
    this.#state = "exited";
    this.#stopGraceTimer?.();
    this.#stopStartTimer();
    clearInterval(this.#heartbeat);
    void this.attempts.close();
    const { heapMb, userModule } = this.#options;
    const verdict = verdictOf({
      end: exit,
      crashReport: this.#crashReport,
      blocked: this.#blockReport,
      heapMb,
      attempts: new Map([...this.attempts.open].map(([number, one]) => [number, one.assignment])),
      finishedAttempts: this.#finishedAttempts,
      startedThrough: this.#startedThrough,
    });
    if (this.#blockReport !== undefined && verdict.culprit !== undefined) {
      this.#listener.onBlocked(verdict.culprit, this.#blockReport.forMs);
    }
    const reason = `its handler host exited while loading it: ${verdict.description}`;
    this.#loading.reject(new UserModuleError("failed_to_load", userModule, reason));
    this.attempts.hostExited((number) => verdict.results.get(number));
    this.#listener.onExit(verdict);
  }
}
