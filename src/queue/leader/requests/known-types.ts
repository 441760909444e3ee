// Decides which task types are accepted: those that a live worker handles or that are recorded in the log.
// After an election or a disconnect, workers get a grace period to attach before any other type is rejected.
import { notLeaderError } from "../../../contract/errors.js";
import { DEFAULT_QUEUE } from "../../../contract/input/identifiers.js";
import { nearest } from "../../../contract/input/nearest.js";
import { FALLBACK_TYPE } from "../../../contract/worker-protocol.js";
import type { WorkerDirectory } from "../scheduler/worker-directory.js";
import { fallbackRecord, type TypeRecorder } from "./type-recorder.js";

/** Time for every live node to attach to the leader. After that, a type without a handler is unknown. */
const ATTACH_GRACE_MS = 1_500;

/** Maximum types listed in a rejection. */
const MAX_LISTED_TYPES = 20;

/** Character comparisons per second for suggestions, so that a batch of bad names cannot stall the leader. */
const SUGGESTION_BUDGET = 4_000_000;

export interface KnownTypesParts {
  readonly workers: Pick<WorkerDirectory, "handles" | "types">;
  readonly recorded?: Pick<TypeRecorder, "has" | "names"> | undefined;
  /** Whether to accept types that no node handles. */
  readonly acceptUnknown: boolean;
  /** Monotonic time in milliseconds. */
  readonly monotonicMs: () => number;
}

interface TypedSubmission {
  readonly type: string;
  readonly queue?: string;
  readonly requires?: readonly string[];
  readonly acceptsUnknownType?: boolean | undefined;
}

/** Cached data for rejection messages. Rebuilt after a second, or when a worker attaches. */
interface Catalog {
  readonly types: readonly string[];
  readonly characters: number;
  readonly expiresAtMs: number;
  budget: number;
}

export class KnownTypes {
  readonly #parts: KnownTypesParts;
  /** Calls waiting for more workers to attach. */
  readonly #waiters = new Set<() => void>();
  /** The time of the last detach, or the start of the term. */
  #stableSinceMs: number;
  #closed = false;
  #catalog: Catalog | undefined;

  constructor(parts: KnownTypesParts) {
    this.#parts = parts;
    this.#stableSinceMs = parts.monotonicMs();
  }

  accepts(type: string, queue = DEFAULT_QUEUE, requires?: readonly string[]): boolean {
    const { acceptUnknown, recorded, workers } = this.#parts;
    if (acceptUnknown || recorded?.has(type) === true || workers.handles(type, queue, requires))
      return true;
    return [fallbackRecord(), fallbackRecord(queue)].some((name) => recorded?.has(name) === true);
  }

  /** The sorted types of current and earlier workers. */
  names(): readonly string[] {
    return this.#currentCatalog().types;
  }

  /** Explains why a type is rejected, and lists the known types. */
  rejectionMessage(type: string): string {
    const catalog = this.#currentCatalog();
    const { types } = catalog;
    catalog.budget -= type.length * catalog.characters;
    const suggestion = catalog.budget >= 0 ? nearest(type, types) : undefined;
    const remedy =
      suggestion === undefined
        ? "start a worker for it first"
        : `did you mean ${JSON.stringify(suggestion)}?`;
    const known = types.slice(0, MAX_LISTED_TYPES).join(", ");
    const ellipsis = types.length > MAX_LISTED_TYPES ? ", …" : "";
    const listing = types.length === 0 ? "no types are known" : `known types: ${known}${ellipsis}`;
    return `no active worker handles type ${JSON.stringify(type)}: ${listing}; ${remedy}`;
  }

  /** Retries the waiting calls, because the new worker may handle their types. */
  onWorkerAttached(): void {
    this.#catalog = undefined;
    this.#wake();
  }

  /** Restarts the grace period, because the worker may attach again soon. */
  onWorkerDetached(): void {
    this.#stableSinceMs = this.#parts.monotonicMs();
  }

  /** Fails the waiting calls at the end of the term, because the next leader may know their types. */
  close(): void {
    this.#closed = true;
    this.#wake();
  }

  /**
   * Resolves once each type is either accepted or definitely unknown.
   * @throws QueueError "not_leader"
   */
  async waitForWorkers(items: readonly TypedSubmission[]): Promise<void> {
    const { monotonicMs } = this.#parts;
    const isAccepted = ({
      type,
      queue = "",
      requires,
      acceptsUnknownType,
    }: TypedSubmission): boolean =>
      acceptsUnknownType === true || this.accepts(type, queue || DEFAULT_QUEUE, requires);
    while (!items.every(isAccepted)) {
      if (this.#closed) throw notLeaderError();
      const remainingMs = this.#stableSinceMs + ATTACH_GRACE_MS - monotonicMs();
      if (remainingMs <= 0) return;
      await this.#waitForAttach(remainingMs);
    }
  }

  #currentCatalog(): Catalog {
    const { workers, recorded, monotonicMs } = this.#parts;
    const nowMs = monotonicMs();
    if (this.#catalog === undefined || nowMs >= this.#catalog.expiresAtMs) {
      const declared = new Set([...workers.types(), ...(recorded?.names() ?? [])]);
      const types = [...declared].filter((name) => name !== FALLBACK_TYPE).sort();
      const characters = types.reduce((sum, name) => sum + name.length, 0);
      this.#catalog = { types, characters, expiresAtMs: nowMs + 1_000, budget: SUGGESTION_BUDGET };
    }
    return this.#catalog;
  }

  #wake(): void {
    for (const wake of this.#waiters) wake();
  }

  #waitForAttach(timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, timeoutMs);
      this.#waiters.add(wake);
    });
  }
}
