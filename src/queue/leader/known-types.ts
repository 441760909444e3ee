// Which task types are accepted: those that a live worker handles or that the mesh remembers. After an
// election or a disconnect, workers get a moment to attach before any other type is rejected.
import { nearest } from "../../contract/input/nearest.js";
import { noLongerLeading } from "../../contract/errors.js";
import type { TypeRecorder } from "./type-recorder.js";
import type { WorkerDirectory } from "./worker-directory.js";

/** By then every live node has attached to its leader, and a type that none handles is unknown. */
const KNOWN_AFTER_MS = 1_500;

/** Types that a refusal names. */
const MAX_NAMED_TYPES = 20;

/** Character comparisons per second for suggestions, so that a batch of bad names cannot stall the leader. */
const SUGGESTION_BUDGET = 4_000_000;

export interface KnownTypesParts {
  readonly workers: Pick<WorkerDirectory, "handles" | "types">;
  readonly remembered?: Pick<TypeRecorder, "has" | "names"> | undefined;
  /** Whether tasks of a type that no node handles are taken, too. */
  readonly acceptUnknown: boolean;
  /** Milliseconds of a clock that never jumps. */
  readonly monotonicMs: () => number;
}

/** What rejections are written from; rebuilt after a second, or when a worker attaches. */
interface Catalog {
  readonly types: readonly string[];
  readonly characters: number;
  readonly expiresAtMs: number;
  budget: number;
}

export class KnownTypes {
  readonly #parts: KnownTypesParts;
  /** Who waits for more workers to attach. */
  readonly #waiting = new Set<() => void>();
  /** Since when no node has left. */
  #steadySinceMs: number;
  #closed = false;
  #catalog: Catalog | undefined;

  constructor(parts: KnownTypesParts) {
    this.#parts = parts;
    this.#steadySinceMs = parts.monotonicMs();
  }

  takes(type: string): boolean {
    const { acceptUnknown, remembered, workers } = this.#parts;
    return acceptUnknown || remembered?.has(type) === true || workers.handles(type);
  }

  /** What is wrong with a type that is not taken, and what there is. */
  whyNot(type: string): string {
    const catalog = this.#currentCatalog();
    const { types } = catalog;
    catalog.budget -= type.length * catalog.characters;
    const meant = catalog.budget >= 0 ? nearest(type, types) : undefined;
    const remedy =
      meant === undefined
        ? "start a worker for it first"
        : `did you mean ${JSON.stringify(meant)}?`;
    const known = types.slice(0, MAX_NAMED_TYPES).join(", ");
    const more = types.length > MAX_NAMED_TYPES ? ", …" : "";
    const there = types.length === 0 ? "no types are known" : `known types: ${known}${more}`;
    return `no live node handles type ${JSON.stringify(type)}: ${there}; ${remedy}`;
  }

  /** A worker has attached. */
  attached(): void {
    this.#catalog = undefined;
    this.#wake();
  }

  /** A worker has gone: to come back, to follow another leader, or for good. */
  detached(): void {
    this.#steadySinceMs = this.#parts.monotonicMs();
  }

  /** This leader's term is over: what is known to the next one is not known here. */
  close(): void {
    this.#closed = true;
    this.#wake();
  }

  /**
   * Resolves once every one of these types is taken, or surely unknown.
   * @throws QueueError "not_leader"
   */
  async settled(items: readonly { readonly type: string }[]): Promise<void> {
    const { monotonicMs } = this.#parts;
    while (!items.every(({ type }) => this.takes(type))) {
      if (this.#closed) throw noLongerLeading();
      const leftMs = this.#steadySinceMs + KNOWN_AFTER_MS - monotonicMs();
      if (leftMs <= 0) return;
      await this.#nextAttach(leftMs);
    }
  }

  #currentCatalog(): Catalog {
    const { workers, remembered, monotonicMs } = this.#parts;
    const nowMs = monotonicMs();
    if (this.#catalog === undefined || nowMs >= this.#catalog.expiresAtMs) {
      const types = [...new Set([...workers.types(), ...(remembered?.names() ?? [])])].sort();
      const characters = types.reduce((sum, name) => sum + name.length, 0);
      this.#catalog = { types, characters, expiresAtMs: nowMs + 1_000, budget: SUGGESTION_BUDGET };
    }
    return this.#catalog;
  }

  #wake(): void {
    for (const done of this.#waiting) done();
  }

  #nextAttach(timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        clearTimeout(timer);
        this.#waiting.delete(done);
        resolve();
      };
      const timer = setTimeout(done, timeoutMs);
      this.#waiting.add(done);
    });
  }
}
