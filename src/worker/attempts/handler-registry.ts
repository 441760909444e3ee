// Which types a node handles, and where each runs. The user's change where newer code of theirs is taken up.
import { BUILTIN_TYPES } from "./builtin-handlers.js";
import type { TaskHandler } from "./handler.js";

/**
 * Where a type runs. In the node's own thread: what is known to hold nothing up. In a thread of its
 * own: what keeps the processor busy. In the handler host: whatever else is the user's.
 */
export type RegisteredType =
  { readonly place: "node"; readonly handler: TaskHandler } | { readonly place: "thread" | "host" };

export interface HandlerRegistry {
  get(type: string): RegisteredType | undefined;
  /** Sorted, as the node announces them to the leader. */
  readonly types: readonly string[];
}

export interface RenewableRegistry extends HandlerRegistry {
  /** From now on these are the user's types. */
  replaceUserTypes(userTypes: ReadonlyMap<string, RegisteredType>): void;
}

/** The built-in types and the user's; a type of the user's replaces a built-in of the same name. */
export function createHandlerRegistry(
  userTypes: ReadonlyMap<string, RegisteredType> = new Map(),
  { builtinTypes }: { readonly builtinTypes: boolean } = { builtinTypes: true },
): RenewableRegistry {
  const builtin = (builtinTypes ? [...BUILTIN_TYPES] : []).map(
    ([type, { handler, thread }]): [string, RegisteredType] => [
      type,
      thread ? { place: "thread" } : { place: "node", handler },
    ],
  );
  let taskTypes = new Map([...builtin, ...userTypes]);
  return {
    get: (type) => taskTypes.get(type),
    get types() {
      return [...taskTypes.keys()].sort();
    },
    replaceUserTypes: (newer) => {
      taskTypes = new Map([...builtin, ...newer]);
    },
  };
}
