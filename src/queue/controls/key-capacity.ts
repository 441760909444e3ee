// Keeps the settings of keys within their maxima, also for concurrent changes.
import { QueueError } from "../../contract/errors.js";
import { LIMIT_LIMITS as MAX } from "../../contract/input/request-limits.js";
import { ALL_QUEUES, hasLimits, type LimitTable } from "../state/limit-table.js";
import { AdditionsInFlight } from "./additions-in-flight.js";

/** Proposes the change, or its rejection. */
type Propose = (rejection?: QueueError) => Promise<void>;

export class KeyCapacity {
  readonly #table: LimitTable;
  /** Each name is a queue, a space and a key. A queue's name has no spaces. */
  readonly #settings = new AdditionsInFlight();
  readonly #limitedQueuesByKey = new Map<string, AdditionsInFlight>();

  constructor(table: LimitTable) {
    this.#table = table;
  }

  /** For a change that gives the key a limit in one queue, or in `ALL_QUEUES`. */
  async addLimits(key: string, queue: string, propose: Propose): Promise<void> {
    if (queue === ALL_QUEUES) return this.addSettings(key, [queue], propose);
    const limited = this.#table
      .allOfKey(key)
      .filter((one) => one.queue !== ALL_QUEUES && hasLimits(one.limit));
    const additions = this.#limitedQueuesByKey.get(key) ?? new AdditionsInFlight();
    if (additions.exceeds(new Set(limited.map((one) => one.queue)), [queue], MAX.queuesPerKey))
      return propose(fullError(`a key can have limits in at most ${MAX.queuesPerKey} queues`));
    this.#limitedQueuesByKey.set(key, additions);
    try {
      await additions.during([queue], () => this.addSettings(key, [queue], propose));
    } finally {
      if (additions.size === 0 && this.#limitedQueuesByKey.get(key) === additions)
        this.#limitedQueuesByKey.delete(key);
    }
  }

  /** For a change that gives the key any setting in these queues. */
  addSettings(key: string, queues: readonly string[], propose: Propose): Promise<void> {
    const names = queues.map((queue) => `${queue} ${key}`);
    const has = (name: string): boolean => {
      const space = name.indexOf(" ");
      return this.#table.ofKey(name.slice(space + 1), name.slice(0, space)) !== undefined;
    };
    return this.#settings.exceeds(
      { size: this.#table.keySettingCount, has },
      names,
      MAX.keySettings,
    )
      ? propose(
          fullError(`the mesh already has the maximum of ${MAX.keySettings} settings of keys`),
        )
      : this.#settings.during(names, propose);
  }
}

function fullError(message: string): QueueError {
  return new QueueError("too_many_items", `${message}: remove some`, { field: "key" });
}
