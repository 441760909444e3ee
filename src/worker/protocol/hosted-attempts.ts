// The supervising end of the host protocol: the attempts that one host was given and has not reported.
import { PassingMap } from "../../platform/collections/passing-map.js";
import type { AttemptListener, TaskAssignment } from "../attempts/attempt.js";
import type { PlacedAttempt, PlaceEvents } from "../attempts/handler-place.js";
import { NOT_ASKED_ANY_MORE } from "../attempts/mesh-requests.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { AttemptCommand, AttemptEvent, AttemptNumber } from "./messages.js";
import { isResumable, RecentSuspensions } from "./recent-suspensions.js";

export interface HostedAttempt {
  readonly assignment: TaskAssignment;
  readonly listener: AttemptListener;
  readonly settle: (result: AttemptResult) => void;
}

export class HostedAttempts {
  readonly events: PlaceEvents;
  /** Oldest first. */
  readonly open = new PassingMap<AttemptNumber, HostedAttempt>();
  readonly #send: (command: AttemptCommand) => void;
  readonly #suspended = new RecentSuspensions();
  #lastNumber: AttemptNumber = 0;

  constructor(send: (command: AttemptCommand) => void, events: PlaceEvents) {
    this.#send = send;
    this.events = events;
  }

  get lastNumber(): AttemptNumber {
    return this.#lastNumber;
  }

  run({ assignment, maxResultBytes, order, listener }: PlacedAttempt): Promise<AttemptResult> {
    this.#lastNumber += 1;
    const number = this.#lastNumber;
    this.#suspended.delete(assignment.taskId);
    return new Promise((settle) => {
      this.open.set(number, { assignment, listener, settle });
      this.#send({ kind: "assign", number, assignment, maxResultBytes });
      order.onGiven((reason) => {
        if (this.open.has(number)) this.#send({ kind: "cancel", number, reason });
      });
    });
  }

  drain(): void {
    this.#send({ kind: "drain" });
  }

  take(event: AttemptEvent): void {
    if (event.kind === "wake") {
      this.events.emit("woke", event.run);
      return;
    }
    const attempt = this.open.get(event.number);
    switch (event.kind) {
      case "started":
        attempt?.listener.started?.();
        break;
      case "progress":
        attempt?.listener.progress(event.percent);
        break;
      case "line":
        attempt?.listener.line(event.line);
        break;
      case "ask": {
        const { question, request } = event;
        const asked = attempt?.listener.ask(request) ?? Promise.resolve(NOT_ASKED_ANY_MORE);
        void asked.then((answer) => this.#send({ kind: "answer", question, answer }));
        break;
      }
      case "report":
        if (attempt === undefined) break;
        this.open.delete(event.number);
        if (event.ran !== undefined)
          attempt.listener.ran?.(event.ran.startedAtMs, event.ran.tookMs);
        if (isResumable(event.result, attempt.assignment.fence))
          this.#suspended.add(attempt.assignment, performance.now());
        attempt.settle(event.result);
        break;
    }
  }

  /**
   * The host has exited: settles its open attempts, and replays its recently suspended runs.
   * @param culpritId the task that caused the exit. Its replay would cause the next one, without limit.
   */
  hostExited(
    resultOf: (number: AttemptNumber) => AttemptResult | undefined,
    culpritId: string | undefined,
  ): void {
    if (culpritId !== undefined) this.#suspended.delete(culpritId);
    for (const [number, { settle }] of [...this.open]) {
      this.open.delete(number);
      const result = resultOf(number);
      if (result !== undefined) settle(result);
    }
    const runs = this.#suspended.takeAll(performance.now());
    if (runs.length > 0) this.events.emit("lost", runs);
  }
}
