// The task types that workers have declared. Replicated, so that a type outlives its workers and the leader.
import type { CommandBatch, DeclaredType } from "../../gen/mesh/v1/command.js";
import { BUILTIN_TYPE_NAMES } from "../../contract/input/identifiers.js";

/** Eviction is part of applying the log, so changing this limit needs a new mesh version. */
export const MAX_REMEMBERED_TYPES = 4_096;

export class TypeTable {
  /** Least recently declared first. */
  readonly #byName = new Map<string, DeclaredType>();

  get size(): number {
    return this.#byName.size;
  }

  get(name: string): DeclaredType | undefined {
    return this.#byName.get(name);
  }

  /** Includes the built-in types, which are not declared. */
  names(): string[] {
    return [...BUILTIN_TYPE_NAMES, ...this.#byName.keys()];
  }

  apply({ commands }: CommandBatch): void {
    for (const { kind } of commands) {
      if (kind?.$case !== "declareTypes") continue;
      for (const type of kind.value.types) this.declare(type);
    }
  }

  declare(type: DeclaredType): void {
    const { name } = type;
    const previous = this.get(name);
    this.#byName.delete(name);
    this.#byName.set(name, {
      ...type,
      external: type.external || previous?.external === true,
      defaults: type.defaults ?? previous?.defaults,
    });
    if (this.size <= MAX_REMEMBERED_TYPES) return;
    // Built-in names are never evicted, or the built-in handler would take over an application's tasks of
    // that type.
    const evicted =
      this.#oldest((one) => one.perQueue === true && one.name !== name) ??
      this.#oldest((one) => !BUILTIN_TYPE_NAMES.includes(one.name));
    if (evicted !== undefined) this.#byName.delete(evicted);
  }

  #oldest(matches: (type: DeclaredType) => boolean): string | undefined {
    for (const type of this.#byName.values()) if (matches(type)) return type.name;
    return undefined;
  }

  toSnapshot(): readonly DeclaredType[] {
    return [...this.#byName.values()];
  }

  restore(types: readonly DeclaredType[]): void {
    this.#byName.clear();
    for (const type of types) this.declare(type);
  }
}
