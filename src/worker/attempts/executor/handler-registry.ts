// Maps the task types that a node handles to their places. User types change when handler code is reloaded.
import { BUILTIN_TYPES } from "./builtin-handlers.js";
import type { TaskHandler } from "../handler.js";

/**
 * Where a type runs. Handlers known not to block run in the node's thread, CPU-bound ones in their own thread,
 * and all other user handlers in the handler host.
 */
export type RegisteredType =
  { readonly place: "node"; readonly handler: TaskHandler } | { readonly place: "thread" | "host" };

export interface HandlerRegistry {
  get(type: string): RegisteredType | undefined;
  /** Sorted, as the node announces them to the leader. */
  readonly types: readonly string[];
}

/** Combines the built-in and user types. A user type overrides a built-in of the same name. */
export function createHandlerRegistry(
  userTypes: ReadonlyMap<string, RegisteredType> = new Map(),
  { builtinTypes }: { readonly builtinTypes: boolean } = { builtinTypes: true },
): HandlerRegistry {
  const taskTypes = new Map(userTypes);
  for (const [type, { handler, thread }] of builtinTypes ? BUILTIN_TYPES : []) {
    if (!taskTypes.has(type))
      taskTypes.set(type, thread ? { place: "thread" } : { place: "node", handler });
  }
  return { get: (type) => taskTypes.get(type), types: [...taskTypes.keys()].sort() };
}
