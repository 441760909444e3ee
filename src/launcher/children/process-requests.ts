// The gateway's side of its IPC channel to `up`. It sends commands for node processes, and tracks which nodes
// are frozen or killed.
import {
  type HeldState,
  type ProcessAction,
  type ProcessControl,
  ProcessRejection,
} from "../../gateway/process-control.js";
import type {
  HeldNode,
  ParentMessage,
  ProcessCommand,
  ProcessOutcome,
  ProcessRequest,
} from "./child-message.js";
import { killQuietly } from "../../tooling/processes.js";

/** Much longer than a killed process takes to exit. */
const REQUEST_TIMEOUT_MS = 10_000;

/** Undefined unless `up` started this gateway. */
export function processControl(): ProcessControl | undefined {
  return process.send === undefined ? undefined : new ProcessRequests();
}

class ProcessRequests implements ProcessControl {
  held: ReadonlyMap<string, HeldState> = new Map();
  #heldNodes: readonly HeldNode[] = [];
  readonly #listeners: (() => void)[] = [];
  readonly #pending = new Map<number, (outcome: ProcessOutcome) => void>();
  #lastRequestId = 0;

  constructor() {
    process.on("message", (message: ParentMessage) => {
      if (message.kind === "held") {
        this.#heldNodes = message.held;
        this.held = new Map(message.held.map(({ id, state }) => [id, state]));
        for (const listener of this.#listeners) listener();
      } else if (message.kind === "answer") this.#pending.get(message.request)?.(message.outcome);
    });
    // A frozen node cannot notice that `up` has exited, and would stay frozen forever.
    process.on("disconnect", () => {
      for (const { state, pid } of this.#heldNodes)
        if (state === "frozen") killQuietly(pid, "SIGCONT");
    });
  }

  onHeldChange(listener: () => void): void {
    this.#listeners.push(listener);
  }

  async perform(id: string, action: ProcessAction, forMs: number): Promise<void> {
    await this.#send({ id, action, forMs });
  }

  releaseAll(): Promise<readonly string[]> {
    return this.#send({ action: "release-all" });
  }

  async #send(command: ProcessCommand): Promise<readonly string[]> {
    this.#lastRequestId += 1;
    const requestId = this.#lastRequestId;
    const message: ProcessRequest = { kind: "process", request: requestId, order: command };
    const outcome = await new Promise<ProcessOutcome>((resolve) => {
      const timer = setTimeout(() => resolve("no-answer"), REQUEST_TIMEOUT_MS);
      this.#pending.set(requestId, (response) => {
        clearTimeout(timer);
        resolve(response);
      });
      process.send?.(message, () => undefined);
    });
    this.#pending.delete(requestId);
    if (typeof outcome === "string") throw new ProcessRejection(outcome);
    return outcome;
  }
}
