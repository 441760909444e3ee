// Freezes and kills the node processes of `up` for fault injection, either for a set time or until released.
// Everything is undone when the gateway that requested it exits.
import type { HeldState } from "../../gateway/process-control.js";
import type { HeldNode, ProcessCommand, ProcessOutcome } from "../children/child-message.js";
import type { SupervisedChild } from "../children/supervised-child.js";

interface ActiveFault {
  readonly state: HeldState;
  readonly timer: NodeJS.Timeout | undefined;
}

export class NodeProcesses {
  readonly #find: (id: string) => HoldableChild | undefined;
  readonly #onChange: (held: readonly HeldNode[]) => void;
  readonly #held = new Map<string, ActiveFault>();

  constructor(
    find: (id: string) => HoldableChild | undefined,
    onChange: (held: readonly HeldNode[]) => void,
  ) {
    this.#find = find;
    this.#onChange = onChange;
  }

  /** Executes a process command. For a kill, resolves once the process has exited. */
  async execute(command: ProcessCommand): Promise<ProcessOutcome> {
    if (command.action === "release-all") return this.releaseAll();
    const { id, action, forMs } = command;
    const child = this.#find(id);
    if (child === undefined) return "unknown";
    // Startup is still waiting for this node.
    if (!child.wasReady) return "starting";
    switch (action) {
      case "freeze":
        if (!child.freeze()) return "not-running";
        this.#hold(id, "frozen", forMs);
        break;
      case "resume":
        if (this.#held.get(id)?.state === "frozen") this.#release(id);
        break;
      case "kill":
        this.#hold(id, "stopped", forMs);
        await child.takeDown();
        break;
      case "restart":
        this.#clearHold(id);
        await child.takeDown();
        child.bringUp();
    }
    return [id];
  }

  /** Resumes or restarts every frozen or killed node, and returns their IDs. */
  releaseAll(): readonly string[] {
    const ids = [...this.#held.keys()];
    for (const id of ids) this.#release(id);
    return ids;
  }

  #hold(id: string, state: HeldState, forMs: number): void {
    clearTimeout(this.#held.get(id)?.timer);
    const timer = forMs === 0 ? undefined : setTimeout(() => this.#release(id), forMs).unref();
    this.#held.set(id, { state, timer });
    this.#notifyChange();
  }

  #release(id: string): void {
    const state = this.#held.get(id)?.state;
    this.#clearHold(id);
    if (state === "frozen") this.#find(id)?.thaw();
    else if (state === "stopped") this.#find(id)?.bringUp();
  }

  #clearHold(id: string): void {
    clearTimeout(this.#held.get(id)?.timer);
    if (this.#held.delete(id)) this.#notifyChange();
  }

  #notifyChange(): void {
    this.#onChange(
      [...this.#held].map(([id, { state }]) => ({ id, state, pid: this.#find(id)?.pid })),
    );
  }
}

type HoldableChild = Pick<
  SupervisedChild,
  "pid" | "wasReady" | "freeze" | "thaw" | "takeDown" | "bringUp"
>;
