// Writes the types that workers declare to the log, and knows them before they are committed.
import type { DeclaredType } from "../../gen/mesh/v1/command.js";
import type { WorkerHello } from "../../gen/mesh/v1/worker_service.js";
import { isExternalWorker } from "../../contract/input/external-worker-id.js";
import { TYPES_SINCE } from "../state/mesh-version.js";
import { MAX_REMEMBERED_TYPES, TypeTable } from "../state/type-table.js";

const MAX_TYPES_PER_COMMAND = 256;

export interface TypeRecorderParts {
  readonly table: Pick<TypeTable, "get" | "size" | "toSnapshot">;
  readonly version: () => number;
  /** Resolves on commit, and rejects if the term ends first. */
  readonly propose: (types: DeclaredType[]) => Promise<unknown>;
}

export class TypeRecorder {
  readonly #parts: TypeRecorderParts;
  /** Declarations that wait for their commit, or for the mesh version. */
  readonly #uncommitted = new TypeTable();
  #isProposing = false;

  constructor(parts: TypeRecorderParts) {
    this.#parts = parts;
  }

  has(name: string): boolean {
    return (this.#parts.table.get(name) ?? this.#uncommitted.get(name)) !== undefined;
  }

  /** Whether an external worker has ever declared the type. */
  isExternal(name: string): boolean {
    return [this.#parts.table, this.#uncommitted].some((table) => table.get(name)?.external);
  }

  names(): readonly string[] {
    const all = [...this.#parts.table.toSnapshot(), ...this.#uncommitted.toSnapshot()];
    return all.map(({ name }) => name);
  }

  record({ nodeId, types, examples }: WorkerHello): void {
    const external = isExternalWorker(nodeId);
    // Repeating a declaration only postpones eviction, which is not worth an entry in a small table.
    const shouldRefresh = this.#parts.table.size > MAX_REMEMBERED_TYPES / 2;
    for (const name of types) {
      if (examples?.types.includes(name) === true) continue;
      const isKnown = external ? this.isExternal(name) : this.has(name);
      if (!isKnown || shouldRefresh) this.#uncommitted.declare({ name, external });
    }
    this.flush();
  }

  /** Proposes the waiting declarations, one command at a time, if the mesh version allows it. */
  flush(): void {
    const uncommitted = this.#uncommitted;
    if (uncommitted.size === 0 || this.#isProposing || this.#parts.version() < TYPES_SINCE) return;
    const proposed = new Set(uncommitted.toSnapshot().slice(0, MAX_TYPES_PER_COMMAND));
    this.#isProposing = true;
    this.#parts.propose([...proposed]).then(
      () => {
        uncommitted.restore(uncommitted.toSnapshot().filter((type) => !proposed.has(type)));
        this.#isProposing = false;
        this.flush();
      },
      () => (this.#isProposing = false),
    );
  }
}
