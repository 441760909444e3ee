// One handler host, from its start to its exit, as its node sees it: loads the module, extends the lease,
// and terminates the host if it stops responding.
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import { UserModuleError } from "../attempts/errors.js";
import type { PlaceEvents } from "../attempts/executor/handler-place.js";
import { startTimeout } from "../attempts/long-timeout.js";
import { BatchSender } from "../protocol/batch-sender.js";
import type { AttemptNumber, FromHost, HostedType, ToHost } from "../protocol/messages.js";
import { SharedCell } from "../protocol/shared-cell.js";
import { WatchedAttempts } from "../protocol/watched-attempts.js";
import { LOAD_TIMEOUT_MS } from "../attempts/user-module.js";
import { type HostCarrier, type HostExit, processCarrier, threadCarrier } from "./carrier.js";
import {
  type TaskRef,
  FinishedAttempts,
  type HostEvidence,
  type HostVerdict,
  verdictOf,
} from "./host-verdict.js";

/** The host enforces `LOAD_TIMEOUT_MS` itself, but cannot report a timeout if the module blocks its event loop. */
const START_TIMEOUT_MS = LOAD_TIMEOUT_MS + 2_000;
/** The host gets no more attempts after this many missed heartbeats. */
const MAX_MISSED_HEARTBEATS = 2;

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
}

export interface HostInstanceListener {
  readonly events: PlaceEvents;
  /** Called when the host's event loop has become stuck, or has recovered. */
  readonly onStuckChange: () => void;
  readonly onBlocked: (owner: TaskRef, durationMs: number) => void;
  readonly onOutput: (assignment: TaskAssignment | undefined, stream: string, text: string) => void;
  /** Called once, after the host's attempts have been settled. */
  readonly onExit: (verdict: HostVerdict) => void;
}

export class HostInstance {
  readonly attempts: WatchedAttempts;
  readonly #options: HostInstanceOptions;
  readonly #listener: HostInstanceListener;
  readonly #carrier: HostCarrier;
  readonly #outbox: BatchSender<ToHost>;
  readonly #cell: SharedCell | undefined;
  readonly #finishedAttempts = new FinishedAttempts();
  /** Resolves with the module's types, or rejects with a UserModuleError. */
  readonly loaded: Promise<readonly HostedType[]>;
  readonly #exited: Promise<void>;
  #settleLoad:
    { resolve(types: readonly HostedType[]): void; reject(error: Error): void } | undefined;
  #heartbeat: NodeJS.Timeout | undefined;
  #stopStartTimer: () => void = () => undefined;
  #sequence = 0;
  #acknowledged = 0;
  /** Set after an abort: the grant whose acknowledgement proves that the host has received the abort. */
  #abortSequence: number | undefined;
  /** For each unacknowledged heartbeat, the last attempt that was assigned before it. */
  readonly #assignedBefore = new Map<number, AttemptNumber>();
  #untilMs: number;
  #sentUntilMs = Number.NaN;
  #ready = false;
  #hasExited = false;
  #resolveExited: () => void = () => undefined;
  #crashReport: HostEvidence["crashReport"];
  #blockReport: HostEvidence["blocked"];

  /** @param untilMs the lease's current expiry, on the machine's clock */
  constructor(options: HostInstanceOptions, untilMs: number, listener: HostInstanceListener) {
    this.#options = options;
    this.#listener = listener;
    this.#untilMs = untilMs;
    const { isolation, heapMb, userModule, tracing } = options;
    const openCarrier = isolation === "thread" ? threadCarrier : processCarrier;
    this.#cell = isolation === "thread" ? new SharedCell() : undefined;
    this.loaded = new Promise((resolve, reject) => {
      this.#settleLoad = { resolve, reject };
    });
    this.#exited = new Promise((resolve) => {
      this.#resolveExited = resolve;
    });
    this.#carrier = openCarrier(
      heapMb,
      { userModule, cell: this.#cell?.buffer, tracing },
      {
        onBatch: (batch) => batch.forEach((message) => this.#handle(message)),
        onExit: (exit) => this.#handleExit(exit),
      },
    );
    this.#outbox = new BatchSender((batch) => this.#send(batch));
    const send = (command: ToHost): void => {
      this.#outbox.add(command);
      if (command.kind === "cancel") this.#abortSequence ??= this.#sequence + 1;
    };
    this.attempts = new WatchedAttempts(send, listener.events, this.#cell, listener.onStuckChange);
    this.#stopStartTimer = startTimeout(START_TIMEOUT_MS, () => {
      const reason = `it blocked the event loop for ${START_TIMEOUT_MS} ms while loading`;
      this.#failLoad(new UserModuleError("never_settles", userModule, reason));
      this.#carrier.terminate();
    });
  }

  /** Whether the host accepts attempts now. */
  get acceptsAttempts(): boolean {
    return this.#ready && !this.#hasExited && this.#missedHeartbeats < MAX_MISSED_HEARTBEATS;
  }

  get isReady(): boolean {
    return this.#ready && !this.#hasExited;
  }

  /**
   * Called when the node's lease is extended or ends.
   * @param untilMs the expiry, on the machine's clock
   */
  setLeaseExpiry(untilMs: number): void {
    this.#untilMs = untilMs;
    if (this.#ready) this.#grant();
  }

  /** Waits for the handlers, which must all have been aborted, and terminates the host. */
  async stop(): Promise<void> {
    if (this.#hasExited) return;
    this.#outbox.add({ kind: "stop" });
    const stopTimer = startTimeout(this.#options.abortGraceMs, () => this.#carrier.terminate());
    if (!this.#ready) this.#carrier.terminate();
    await this.#exited;
    stopTimer();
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
        this.#carrier.terminate();
        break;
      }
      case "acknowledged":
        this.#handleAcknowledgement(message.sequence);
        break;
      case "report": {
        const attempt = this.attempts.open.get(message.number);
        if (attempt !== undefined) this.#finishedAttempts.add(message.number, attempt.assignment);
        this.attempts.handle(message);
        break;
      }
      case "printed": {
        const { number, stream, text } = message;
        this.#listener.onOutput(this.attempts.open.get(number)?.assignment, stream, text);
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
    this.#ready = true;
    this.#settleLoad?.resolve(types);
    this.#grant();
    this.#heartbeat = setInterval(() => this.#sendHeartbeat(), this.#options.heartbeatMs);
    this.#listener.events.emit("changed");
  }

  #failLoad(error: UserModuleError): void {
    this.#stopStartTimer();
    this.#settleLoad?.reject(error);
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
      this.#blockReport ??= { number: this.#cell?.current, forMs: Math.max(silentMs, heartbeatMs) };
      this.#carrier.terminate();
      return;
    }
    this.#sequence += 1;
    this.#assignedBefore.set(this.#sequence, this.attempts.lastNumber);
    this.#grant();
    if (this.#missedHeartbeats === MAX_MISSED_HEARTBEATS) this.#listener.events.emit("changed");
  }

  #grant(): void {
    this.#outbox.add(this.#newestGrant());
  }

  #newestGrant(): ToHost {
    this.#sentUntilMs = this.#untilMs;
    return { kind: "grant", sequence: this.#sequence, untilMs: this.#untilMs };
  }

  /** Sends the newest grant first, so that the host holds the lease for the attempts in the batch. */
  #send(batch: readonly ToHost[]): void {
    if (this.#hasExited) return;
    const isOutdated = this.#sentUntilMs !== this.#untilMs;
    this.#carrier.send(isOutdated ? [this.#newestGrant(), ...batch] : batch);
  }

  /**
   * No attempt with a higher number has started. The host acknowledges a heartbeat before it starts attempts
   * that were sent after it.
   */
  get #startedThrough(): AttemptNumber {
    if (this.#cell !== undefined) return this.#cell.startedThrough;
    return this.#assignedBefore.get(this.#acknowledged + 1) ?? this.attempts.lastNumber;
  }

  #handleExit(exit: HostExit): void {
    this.#hasExited = true;
    this.#stopStartTimer();
    clearInterval(this.#heartbeat);
    this.attempts.stopWatching();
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
    this.#settleLoad?.reject(new UserModuleError("failed_to_load", userModule, reason));
    this.attempts.hostExited((number) => verdict.results.get(number), verdict.culprit?.taskId);
    this.#resolveExited();
    this.#listener.onExit(verdict);
  }
}
