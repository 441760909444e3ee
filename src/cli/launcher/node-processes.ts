// Node processes of `up`, frozen and killed on purpose, each for a time or until told otherwise. All of it is
// undone when the gateway that asked for it ends.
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

  /** Does it; resolves when a process that is to be killed is gone. */
  async obey(order: ProcessOrder): Promise<ProcessOutcome> {
    if (order.action === "release-all") return this.releaseAll();
    const { id, action, forMs } = order;
    const child = this.#find(id);
    if (child === undefined) return "unknown";
    // The start waits for it.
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

  /** Undoes all of it; the names of the nodes. */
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

/** What is asked of a child here. */
type HoldableChild = Pick<
  SupervisedChild,
  "pid" | "wasReady" | "freeze" | "thaw" | "takeDown" | "bringUp"
>;
