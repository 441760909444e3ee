// Records the methods of each path. It lists the calls, and distinguishes a wrong method from an unknown path
// (RFC 9110 §15.5.6 requires Allow).

export class MethodTable {
  readonly #paths = new Map<string, { readonly match: RegExp; readonly methods: Set<string> }>();

  /** @param pattern a route's path, its parameters written as `:name` */
  add(pattern: string, methods: readonly string[]): void {
    const entry = this.#paths.get(pattern) ?? { match: matcherOf(pattern), methods: new Set() };
    for (const method of methods) entry.methods.add(method);
    this.#paths.set(pattern, entry);
  }

  /** Every call, as `GET /tasks/{id}`, in the order in which the routes were added. */
  calls(): readonly string[] {
    return [...this.#paths].flatMap(([pattern, { methods }]) => {
      const path = pattern.replace(/:(\w+)/g, "{$1}");
      return [...methods]
        .filter((method) => method !== "HEAD")
        .map((method) => `${method} ${path}`);
    });
  }

  /** The methods of a path, sorted. Empty for an unknown path. */
  allowedMethods(path: string): readonly string[] {
    const found = new Set<string>();
    for (const { match, methods } of this.#paths.values()) {
      if (match.test(path)) for (const method of methods) found.add(method);
    }
    return [...found].sort();
  }
}

function matcherOf(pattern: string): RegExp {
  const parts = pattern.split("/").map((part) => {
    return part.startsWith(":") ? "[^/]+" : part.replace(/[.*+?^${}()|[\]\\]/g, "\\$&");
  });
  return new RegExp(`^${parts.join("/")}$`);
}
