// Combines abort signals, of which some can outlive many operations. `AbortSignal.any` is unsuitable for that, because in
// Node.js 20 it leaves a reference in each source for every call.

/** Each source has one listener, because Node.js warns about more than ten. */
const linked = new WeakMap<AbortSignal, Set<AbortController>>();

/** Returns a controller that aborts with the first source. Abort it when the operation ends, which unlinks it. */
export function linkedAbortController(...sources: readonly AbortSignal[]): AbortController {
  const controller = new AbortController();
  const aborted = sources.find((source) => source.aborted);
  if (aborted !== undefined) {
    controller.abort(aborted.reason);
    return controller;
  }
  for (const controllers of sources.map(controllersOf)) {
    controllers.add(controller);
    controller.signal.addEventListener("abort", () => controllers.delete(controller));
  }
  return controller;
}

function controllersOf(source: AbortSignal): Set<AbortController> {
  const existing = linked.get(source);
  if (existing !== undefined) return existing;
  const controllers = new Set<AbortController>();
  linked.set(source, controllers);
  source.addEventListener("abort", () => controllers.forEach((one) => one.abort(source.reason)));
  return controllers;
}
