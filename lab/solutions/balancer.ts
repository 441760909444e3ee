// A solution of the load balancing project: the lowest slot utilization, with a pause after a failure.
import type { BalancerHost, Task, Worker } from "../interfaces/balancer.js";

const PAUSE_MS = 2_000;

export class Balancer {
  readonly #unfinished = new Map<string, number>();
  readonly #pausedUntilMs = new Map<string, number>();

  constructor(readonly host: BalancerHost) {}

  choose(task: Task, workers: readonly Worker[]): string {
    const eligible = workers.filter(({ types }) => types.includes(task.type));
    const healthy = eligible.filter(({ id }) => !this.#isPaused(id));
    const { id } = (healthy.length > 0 ? healthy : eligible).reduce((best, worker) =>
      this.#utilization(worker) < this.#utilization(best) ? worker : best,
    );
    this.#count(id, 1);
    return id;
  }

  onFinished(_task: Task, workerId: string, outcome: "completed" | "failed"): void {
    this.#count(workerId, -1);
    if (outcome === "failed") this.#pausedUntilMs.set(workerId, this.host.now() + PAUSE_MS);
  }

  #isPaused(id: string): boolean {
    return this.host.now() < (this.#pausedUntilMs.get(id) ?? -Infinity);
  }

  #utilization({ id, slots }: Worker): number {
    return (this.#unfinished.get(id) ?? 0) / slots;
  }

  #count(id: string, change: number): void {
    this.#unfinished.set(id, (this.#unfinished.get(id) ?? 0) + change);
  }
}
