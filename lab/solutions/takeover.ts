// A solution of the fault tolerance project: fences are on disk, and lease times only in memory.
import type { Attempt, CoordinatorHost } from "../interfaces/takeover.js";

/** Covers a worker's slow clock. */
const LEASE_MARGIN = 1.25;

export class Coordinator {
  #fences = new Map<string, number>();
  readonly #expiresAtMs = new Map<string, number>();

  constructor(readonly host: CoordinatorHost) {}

  start(): void {
    this.#fences = new Map(this.host.load() as [string, number][] | undefined);
    // Any of these leases may have been renewed just before the crash.
    for (const task of this.#fences.keys()) this.#extend(task);
  }

  claim(unfinished: readonly string[]): Attempt | undefined {
    const task = unfinished.find((id) => this.#isAvailable(id));
    if (task === undefined) return undefined;
    const fence = (this.#fences.get(task) ?? 0) + 1;
    this.#fences.set(task, fence);
    this.host.save([...this.#fences]);
    this.#extend(task);
    return { task, fence };
  }

  renew({ task, fence }: Attempt): boolean {
    if (this.#fences.get(task) !== fence) return false;
    this.#extend(task);
    return true;
  }

  complete({ task, fence }: Attempt): boolean {
    return this.#fences.get(task) === fence;
  }

  #isAvailable(task: string): boolean {
    return this.host.now() >= (this.#expiresAtMs.get(task) ?? -Infinity);
  }

  #extend(task: string): void {
    this.#expiresAtMs.set(task, this.host.now() + this.host.leaseMs * LEASE_MARGIN);
  }
}

export class Store {
  readonly #highestFences = new Map<string, number>();

  write({ task, fence }: Attempt): boolean {
    if (fence < (this.#highestFences.get(task) ?? 0)) return false;
    this.#highestFences.set(task, fence);
    return true;
  }
}
