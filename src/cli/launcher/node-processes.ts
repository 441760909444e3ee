// Freezes and kills the node processes of `up` for fault injection, either for a set time or until released.
// Everything is undone when the gateway that requested it exits.
import type { HeldState } from "../../gateway/process-control.js";
import type { HeldNode, ProcessOrder, ProcessOutcome } from "./child-message.js";
import type { SupervisedChild } from "./supervised-child.js";

interface Held {
  readonly state: HeldState;
  readonly timer: NodeJS.Timeout | undefined;
}

export class NodeProcesses {
  readonly #find: (id: string) => HoldableChild | undefined;
  readonly #onChange: (held: readonly HeldNode[]) => void;
  readonly #held = new Map<string, Held>();

  constructor(
    find: (id: string) => HoldableChild | undefined,
    onChange: (held: readonly HeldNode[]) => void,
  ) {
    this.#find = find;
    this.#onChange = onChange;
  }

  /** Executes a process command. For a kill, resolves once the process has exited. */
  async obey(order: ProcessOrder): Promise<ProcessOutcome> {
    if (order.action === "release-all") return this.releaseAll();
    const { id, action, forMs } = order;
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
        this.#forget(id);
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
    this.#tell();
  }

  #release(id: string): void {
    const state = this.#held.get(id)?.state;
    this.#forget(id);
    if (state === "frozen") this.#find(id)?.thaw();
    else if (state === "stopped") this.#find(id)?.bringUp();
  }

  #forget(id: string): void {
    clearTimeout(this.#held.get(id)?.timer);
    if (this.#held.delete(id)) this.#tell();
  }

  #tell(): void {
    this.#onChange(
      [...this.#held].map(([id, { state }]) => ({ id, state, pid: this.#find(id)?.pid })),
    );
  }
}

type HoldableChild = Pick<
  SupervisedChild,
  "pid" | "wasReady" | "freeze" | "thaw" | "takeDown" | "bringUp"
>;
