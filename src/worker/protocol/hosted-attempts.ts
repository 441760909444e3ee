// The supervising side of the host protocol. Tracks the attempts that one host was given and has not reported.
import { HighChurnMap } from "../../platform/collections/high-churn-map.js";
import type { AttemptHost, AttemptListener, TaskAssignment } from "../attempts/executor/attempt.js";
import type { PlacedAttempt, PlaceEvents } from "../attempts/executor/handler-place.js";
import { ABORTED_RESPONSE } from "../attempts/mesh-requests.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { AttemptCommand, AttemptEvent, AttemptNumber } from "./messages.js";
import type { SharedCell } from "./shared-cell.js";

export interface HostedAttempt {
  readonly assignment: TaskAssignment;
  readonly listener: AttemptListener;
  readonly settle: (result: AttemptResult) => void;
}

export class HostedAttempts implements AttemptHost {
  readonly events: PlaceEvents;
  readonly cell: SharedCell | undefined;
  /** Oldest first. */
  readonly open = new HighChurnMap<AttemptNumber, HostedAttempt>();
  readonly #send: (command: AttemptCommand) => void;
  /** One callback for each recall that the host has not acknowledged, oldest first. */
  readonly #onRecalled: (() => void)[] = [];
  #lastNumber: AttemptNumber = 0;
  #sentPermitMs = Number.POSITIVE_INFINITY;

  /** @param cell without shared memory, a recall takes effect only when the host reads it */
  constructor(send: (command: AttemptCommand) => void, events: PlaceEvents, cell?: SharedCell) {
    this.cell = cell;
    this.#send = send;
    this.events = events;
  }

  get lastNumber(): AttemptNumber {
    return this.#lastNumber;
  }

  run({ assignment, stopOrder, listener }: PlacedAttempt): Promise<AttemptResult> {
    this.#lastNumber += 1;
    const number = this.#lastNumber;
    return new Promise((settle) => {
      this.open.set(number, { assignment, listener, settle });
      listener.hosted?.(this, number);
      this.#send({ kind: "assign", number, assignment });
      stopOrder.onRequested((reason) => {
        if (this.open.has(number)) this.#send({ kind: "cancel", number, reason });
      });
    });
  }

  permit(untilMs: number): void {
    if (untilMs === this.#sentPermitMs || !this.#mayBeWaiting(this.#lastNumber)) return;
    this.#sentPermitMs = untilMs;
    this.#send({ kind: "permit", untilMs });
  }

  async recall(number: AttemptNumber): Promise<void> {
    if (!this.open.has(number) || !this.#mayBeWaiting(number)) return;
    this.cell?.countRecall();
    this.#send({ kind: "recall", number });
    if (this.cell === undefined) await new Promise<void>((done) => this.#onRecalled.push(done));
  }

  /** Whether the handlers of all these attempts are running. */
  runsAll(attempts: readonly { readonly taskId: string; readonly fence: number }[]): boolean {
    const fences = new Map<string, number>();
    for (const [number, { assignment }] of this.open)
      if (!this.#mayBeWaiting(number)) fences.set(assignment.taskId, assignment.fence);
    return attempts.every(({ taskId, fence }) => fences.get(taskId) === fence);
  }

  #mayBeWaiting(number: AttemptNumber): boolean {
    return number > (this.cell?.startedThrough ?? 0);
  }

  drain(): void {
    this.#send({ kind: "drain" });
  }

  handle(event: AttemptEvent): void {
    if (event.kind === "lateFact") {
      this.events.emit("lateFact", event.fact);
      return;
    }
    if (event.kind === "recalled") {
      this.#onRecalled.shift()?.();
      return;
    }
    const attempt = this.open.get(event.number);
    switch (event.kind) {
      case "started":
        attempt?.listener.started?.();
        break;
      case "aborted":
        attempt?.listener.aborted?.();
        break;
      case "progress":
        attempt?.listener.progress(event.percent, event.data);
        break;
      case "line":
        attempt?.listener.line(event.line);
        break;
      case "chunk":
        attempt?.listener.chunk(event.sequence, event.json);
        break;
      case "request": {
        const { requestId, request } = event;
        const pendingResponse =
          attempt?.listener.sendRequest(request) ?? Promise.resolve(ABORTED_RESPONSE);
        void pendingResponse.then((response) =>
          this.#send({ kind: "response", requestId, response }),
        );
        break;
      }
      case "report":
        if (attempt === undefined) break;
        this.open.delete(event.number);
        if (event.ran !== undefined)
          attempt.listener.ran?.(event.ran.startedAtMs, event.ran.tookMs);
        attempt.settle(event.result);
        break;
    }
  }

  /** Called when the host has exited. Settles its open attempts. */
  hostExited(resultOf: (number: AttemptNumber) => AttemptResult | undefined): void {
    for (const [number, { settle }] of [...this.open]) {
      this.open.delete(number);
      const result = resultOf(number);
      if (result !== undefined) settle(result);
    }
    for (const done of this.#onRecalled.splice(0)) done();
  }
}
