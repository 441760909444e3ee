// An alert whose type names no queue would land in the default queue, which all applications share. It stays in the dead
// task's queue instead, if a worker of that queue runs its type. The leader remembers that while a deploy stops the workers.
import { DEFAULT_QUEUE } from "../../../contract/input/identifiers.js";
import type { WorkerHello } from "../../../gen/mesh/v1/worker_service.js";
import { declaredQueuesOf } from "../../balancing/home-queues.js";

/** Beyond this many types, or queues of one type, they are forgotten and read from the workers again. */
const MAX_REMEMBERED = 10_000;

export class AlertHomes {
  readonly #hellos: () => Iterable<WorkerHello>;
  readonly #onChange: () => void;
  readonly #queuesByType = new Map<string, Set<string>>();

  /** @param hellos those of the connected workers */
  constructor(hellos: () => Iterable<WorkerHello>, onChange: () => void) {
    this.#hellos = hellos;
    this.#onChange = onChange;
  }

  /** The queues that run their own alerts of this type. */
  of(type: string): ReadonlySet<string> {
    let queues = this.#queuesByType.get(type);
    if (queues !== undefined) return queues;
    if (this.#queuesByType.size >= MAX_REMEMBERED) this.#queuesByType.clear();
    queues = this.#connected(type);
    this.#queuesByType.set(type, queues);
    if (queues.size > 0) this.#onChange();
    return queues;
  }

  /** By type, the queues whose alerts belong to another application than this worker's. */
  foreignTo(hello: WorkerHello): [string, string[]][] {
    const own = ownQueuesOf(hello);
    if (own.length === 0) return [];
    return hello.types.flatMap((type) => {
      const others = [...(this.#queuesByType.get(type) ?? [])].filter((one) => !own.includes(one));
      return others.length === 0 ? [] : [[type, others]];
    });
  }

  attach(hello: WorkerHello): void {
    const own = ownQueuesOf(hello);
    let hasChanged = false;
    for (const [type, queues] of this.#queuesByType) {
      const homes = homesIn(hello, type);
      if (own.every((queue) => queues.has(queue) === homes.includes(queue))) continue;
      const kept =
        queues.size < MAX_REMEMBERED ? queues.difference(new Set(own)) : new Set<string>();
      const current = kept.union(this.#connected(type)).union(new Set(homes));
      hasChanged ||= current.symmetricDifference(queues).size > 0;
      this.#queuesByType.set(type, current);
    }
    if (hasChanged) this.#onChange();
    for (const { onDead } of hello.defaults?.items ?? []) if (onDead) this.of(onDead.type);
  }

  #connected(type: string): Set<string> {
    return new Set(Iterator.from(this.#hellos()).flatMap((hello) => homesIn(hello, type)));
  }
}

/** The queues that the worker lists, or else those of its types. */
function ownQueuesOf(hello: WorkerHello): string[] {
  return [...hello.queues, ...declaredQueuesOf(hello)].filter((queue) => queue !== DEFAULT_QUEUE);
}

/** The queues in which the worker runs an alert. */
function homesIn(hello: WorkerHello, type: string): string[] {
  if (!hello.types.includes(type)) return [];
  const declared = hello.defaults?.items.find((item) => item.type === type)?.queue ?? "";
  return ownQueuesOf(hello).filter((queue) => declared === "" || declared === queue);
}
