// Holds tasks that are assigned to this node but still wait for the lease or for their definition.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { type RunningTask, LEASE_EXPIRED, UNSTARTED } from "../../contract/worker-protocol.js";
import { DefinitionQueue, type DefinitionSources } from "./definition-queue.js";

export interface AwaitingTasksOptions extends DefinitionSources {
  readonly holdsLease: () => boolean;
  readonly start: (running: RunningTask, definition: TaskDefinition) => void;
  readonly handBack: (running: RunningTask, reason: string) => void;
}

export class AwaitingTasks extends DefinitionQueue {
  readonly #options: AwaitingTasksOptions;
  /** Assignments up to this index may have been revoked while this node held no lease. */
  #staleThroughIndex = 0;

  constructor(options: AwaitingTasksOptions) {
    super({
      ...options,
      onReady: () => this.startAll(),
      handBack: (running) => options.handBack(running, UNSTARTED),
    });
    this.#options = options;
  }

  /** Hands back tasks assigned up to `index` instead of starting them. */
  markStaleThrough(index: number): void {
    this.#staleThroughIndex = Math.max(this.#staleThroughIndex, index);
  }

  handBackAll(reason: string): void {
    for (const running of this.remove(() => true)) this.#options.handBack(running, reason);
  }

  /** Starts every task that is ready. */
  startAll(): void {
    const { holdsLease, handBack, start } = this.#options;
    if (this.size === 0 || !holdsLease()) return;
    for (const running of this.remove(({ fence }) => fence <= this.#staleThroughIndex)) {
      handBack(running, LEASE_EXPIRED);
    }
    this.drain((running, definition) => {
      start(running, definition);
      return true;
    });
  }
}
