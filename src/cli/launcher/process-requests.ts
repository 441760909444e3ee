// The gateway's side of its IPC channel to `up`. It sends commands for node processes, and tracks which nodes
// are frozen or killed.
import {
  type HeldState,
  type ProcessAction,
  type ProcessControl,
  ProcessRefusal,
} from "../../gateway/process-control.js";
import type {
  HeldNode,
  ParentMessage,
  ProcessOrder,
  ProcessOutcome,
  ProcessRequest,
} from "./child-message.js";

/** Much longer than a killed process takes to exit. */
const WAIT_LIMIT_MS = 10_000;

/** Undefined unless `up` started this gateway. */
export function processControl(): ProcessControl | undefined {
  return process.send === undefined ? undefined : new ProcessRequests();
}

class ProcessRequests implements ProcessControl {
  held: ReadonlyMap<string, HeldState> = new Map();
  #heldNodes: readonly HeldNode[] = [];
  readonly #listeners: (() => void)[] = [];
  readonly #open = new Map<number, (outcome: ProcessOutcome) => void>();
  #request = 0;

  constructor() {
    process.on("message", (message: ParentMessage) => {
      if (message.kind === "held") {
        this.#heldNodes = message.held;
        this.held = new Map(message.held.map(({ id, state }) => [id, state]));
        for (const listener of this.#listeners) listener();
      } else if (message.kind === "answer") this.#open.get(message.request)?.(message.outcome);
    });
    // A frozen node cannot notice that `up` has exited, and would stay frozen forever.
    process.on("disconnect", () => {
      for (const { state, pid } of this.#heldNodes) if (state === "frozen") thaw(pid);
    });
  }

  onHeld(listener: () => void): void {
    this.#listeners.push(listener);
  }

  async act(id: string, action: ProcessAction, forMs: number): Promise<void> {
    await this.#ask({ id, action, forMs });
  }

  releaseAll(): Promise<readonly string[]> {
    return this.#ask({ action: "release-all" });
  }

  async #ask(order: ProcessOrder): Promise<readonly string[]> {
    this.#request += 1;
    const request = this.#request;
    const message: ProcessRequest = { kind: "process", request, order };
    const outcome = await new Promise<ProcessOutcome>((resolve) => {
      const timer = setTimeout(() => resolve("no-answer"), WAIT_LIMIT_MS);
      this.#open.set(request, (answer) => {
        clearTimeout(timer);
        resolve(answer);
      });
      process.send?.(message, () => undefined);
    });
    this.#open.delete(request);
    if (typeof outcome === "string") throw new ProcessRefusal(outcome);
    return outcome;
  }
}

function thaw(pid: number | undefined): void {
  if (pid === undefined) return;
  try {
    process.kill(pid, "SIGCONT");
  } catch {
    // The process has already exited.
  }
}
