// Writes the types that applications declare to the log. A type counts as known even before its declaration commits.
import { BUILTIN_TYPE_NAMES, isExternalWorker } from "../../../contract/input/identifiers.js";
import type { DeclaredType } from "../../../gen/mesh/v1/command.js";
import type { TypeDefaults } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import type { WorkerHello } from "../../../gen/mesh/v1/worker_service.js";
import { MAX_REMEMBERED_TYPES, TypeTable } from "../../state/type-table.js";

const MAX_TYPES_PER_COMMAND = 256;

/** Prefix of the records that represent fallback workers. No task type contains it. */
const FALLBACK_PREFIX = "\u0001";

/**
 * The record name for a fallback worker.
 * @param queue default: all queues
 */
export const fallbackRecord = (queue = ""): string => FALLBACK_PREFIX + queue;
const isType = (name: string): boolean => !name.startsWith(FALLBACK_PREFIX);

export interface TypeRecorderParts {
  readonly table: Pick<TypeTable, "get" | "size" | "toSnapshot">;
  /** Resolves on commit, and rejects if the term ends first. */
  readonly propose: (types: DeclaredType[]) => Promise<unknown>;
}

export class TypeRecorder {
  readonly #parts: TypeRecorderParts;
  /** Declarations that are waiting for their commit. */
  readonly #uncommitted = new TypeTable();
  #isProposing = false;

  constructor(parts: TypeRecorderParts) {
    this.#parts = parts;
  }

  has(name: string): boolean {
    return this.#get(name) !== undefined;
  }

  /** Whether an external worker or a client has ever declared the type. */
  isExternal(name: string): boolean {
    return [this.#parts.table, this.#uncommitted].some((table) => table.get(name)?.external);
  }

  /** Omits transient types, which would outlast their queues or tasks in every list. */
  names(): readonly string[] {
    const declaredTypes = [...this.#parts.table.toSnapshot(), ...this.#uncommitted.toSnapshot()];
    return declaredTypes.flatMap(({ name, perQueue }) => (isType(name) && !perQueue ? name : []));
  }

  defaultsOf(name: string): readonly TypeDefaults[] {
    const defaults = this.#uncommitted.get(name)?.defaults ?? this.#parts.table.get(name)?.defaults;
    return defaults?.items ?? [];
  }

  record({ nodeId, types, examples, fallback, onlyLabel, queues }: WorkerHello): void {
    const external = isExternalWorker(nodeId);
    // Repeating a declaration only postpones eviction, which is not worth an entry in a small table.
    const shouldRefresh = this.#parts.table.size > MAX_REMEMBERED_TYPES / 2;
    const servedQueues = queues.length === 0 ? [undefined] : queues;
    const takesAnyTask = fallback !== undefined && onlyLabel === undefined;
    const fallbacks = takesAnyTask ? servedQueues.map((queue) => fallbackRecord(queue)) : [];
    const ownSuffix = queues.length === 1 ? `:${queues.join()}` : undefined;
    for (const name of [...types, ...fallbacks]) {
      if (examples?.types.includes(name) === true) continue;
      const perQueue = (ownSuffix !== undefined && name.endsWith(ownSuffix)) || undefined;
      const isKnown = external
        ? this.isExternal(name)
        : this.has(name) && this.#get(name)?.perQueue === undefined;
      if (!isKnown || shouldRefresh) this.#uncommitted.declare({ name, external, perQueue });
    }
    this.#flush();
  }

  recordDefaults(name: string, items: TypeDefaults[]): void {
    this.#uncommitted.declare({ ...this.#get(name), name, external: true, defaults: { items } });
    this.#flush();
  }

  /**
   * Records the type of an accepted submission if it takes over a built-in type, or if a search for its
   * idempotency key would not know the type.
   * @returns whether it has taken over a built-in type
   */
  recordSubmitted({ type: name, acceptsUnknownType, idempotencyKey }: SubmitTaskRequest): boolean {
    const isBuiltin = BUILTIN_TYPE_NAMES.includes(name);
    const takesOver = isBuiltin && acceptsUnknownType === true && !this.isExternal(name);
    if (takesOver) this.#uncommitted.declare({ name, external: true });
    else if (idempotencyKey === "" || isBuiltin || this.has(name)) return false;
    else this.#uncommitted.declare({ name, external: false, perQueue: true });
    this.#flush();
    return takesOver;
  }

  #get(name: string): DeclaredType | undefined {
    return this.#uncommitted.get(name) ?? this.#parts.table.get(name);
  }

  /** Proposes the waiting declarations, one command at a time. */
  #flush(): void {
    const uncommitted = this.#uncommitted;
    if (uncommitted.size === 0 || this.#isProposing) return;
    const proposed = new Set(uncommitted.toSnapshot().slice(0, MAX_TYPES_PER_COMMAND));
    this.#isProposing = true;
    this.#parts.propose([...proposed]).then(
      () => {
        uncommitted.restore(uncommitted.toSnapshot().filter((type) => !proposed.has(type)));
        this.#isProposing = false;
        this.#flush();
      },
      () => (this.#isProposing = false),
    );
  }
}
