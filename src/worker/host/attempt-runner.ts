// The executing end of the host protocol, shared by the handler host, pool threads and the SDK. Each of them
// decides when an attempt starts; this runs it and connects it to the supervisor.
import type { TaskHandler } from "../attempts/handler.js";
import { OpenQuestions } from "../attempts/mesh-requests.js";
import type { AttemptResult } from "../attempts/outcome.js";
import { runHandler, type RunHandlerOptions } from "../attempts/run-handler.js";
import { StopOrder } from "../attempts/stop-order.js";
import type { Assign, AttemptCommand, AttemptEvent, AttemptNumber } from "../protocol/messages.js";

interface Orders extends Iterable<[AttemptNumber, StopOrder]> {
  readonly size: number;
  get(number: AttemptNumber): StopOrder | undefined;
  set(number: AttemptNumber, order: StopOrder): unknown;
  delete(number: AttemptNumber): boolean;
}

export interface AttemptRunnerOptions {
  readonly send: (event: AttemptEvent) => void;
  /** Wall clock, milliseconds since the epoch. */
  readonly nowMs: () => number;
  /** Reads commands that have arrived, for handlers that never yield. Default: they are not read. */
  readonly readNow?: () => void;
  /** Empty containers, if the default ones are too slow or could be changed by handlers. */
  readonly running?: Orders;
  readonly questions?: OpenQuestions;
}

export interface RunOptions extends Pick<RunHandlerOptions, "middleware" | "around"> {
  readonly handler: TaskHandler;
  /** The run has been suspended and is waking its task. */
  readonly onWake?: () => void;
}

export class AttemptRunner {
  /** `open` adds an attempt. The owner removes it when it no longer holds a slot. */
  readonly running: Orders;
  readonly #options: AttemptRunnerOptions;
  readonly #questions: OpenQuestions;
  #isDraining = false;

  constructor(options: AttemptRunnerOptions) {
    this.#options = options;
    this.running = options.running ?? new Map<AttemptNumber, StopOrder>();
    this.#questions = options.questions ?? new OpenQuestions();
  }

  take(command: Exclude<AttemptCommand, Assign>): void {
    switch (command.kind) {
      case "cancel":
        this.running.get(command.number)?.give(command.reason);
        break;
      case "answer":
        this.#questions.answered(command.question, command.answer);
        break;
      case "drain":
        this.#isDraining = true;
        for (const entry of this.running) entry[1].isDraining = true;
        break;
    }
  }

  /** From now on commands reach the attempt, even if its handler is still being loaded. */
  open(number: AttemptNumber): StopOrder {
    const order = new StopOrder(this.#options.readNow);
    order.isDraining = this.#isDraining;
    this.running.set(number, order);
    return order;
  }

  /** Never rejects. The synchronous part of the handler runs before this returns. */
  run(
    { number, assignment, maxResultBytes }: Assign,
    order: StopOrder,
    { handler, middleware, around, onWake }: RunOptions,
  ): Promise<AttemptResult> {
    const { send, nowMs } = this.#options;
    return runHandler({
      handler,
      middleware,
      around,
      assignment,
      order,
      maxResultBytes,
      nowMs,
      listener: {
        progress: (percent) => send({ kind: "progress", number, percent }),
        line: (line) => send({ kind: "line", number, line }),
        ask: (request) =>
          this.#questions.ask((question) => send({ kind: "ask", number, question, request })),
      },
      wake: (taskId, fence) => {
        onWake?.();
        send({ kind: "wake", run: { taskId, fence } });
      },
    });
  }
}
