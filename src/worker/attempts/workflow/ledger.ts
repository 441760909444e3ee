// One attempt's view of its task's journal: what the mesh has listed, and the facts that the attempt has appended.
import { idOf } from "../../../contract/workflow/journal.js";
import type {
  Call,
  CallKind,
  Fact,
  ReceivedEvent,
  SyncWorkflowResponse,
} from "../../../gen/mesh/v1/workflow.js";
import { monotonicMs } from "../real-time.js";
import type { WorkflowStore } from "./host.js";

export class Ledger {
  /** The latest response of the mesh. A first attempt usually has none. */
  response: SyncWorkflowResponse | undefined;
  /** By scope, the last call that an earlier run has made in it. */
  readonly positions = new Map<string, Call>();
  /** What earlier runs have recorded. */
  calls: readonly Call[] = [];
  /** Whether an earlier attempt has submitted a child. */
  hasChildren = false;
  /** Resolves, with the monotonic time, once every fact so far is durable or has been rejected. */
  durable = Promise.resolve(0);
  /** The sequence of the latest fact. */
  sequence = 0;
  durableSequence = 0;
  /** A fact was rejected, so no further effect may start. */
  isBroken = false;
  readonly #store: WorkflowStore;
  readonly #onDurable: () => void;
  readonly #calls = new Map<string, Call>();
  readonly #consumedSlots = new Set<string>();
  /** The unconsumed events by name, oldest first. */
  #events = new Map<string, ReceivedEvent[]>();
  #clockOffsetMs: number | undefined;
  #syncing: Promise<unknown> = Promise.resolve();

  constructor(store: WorkflowStore, onDurable: () => void) {
    this.#store = store;
    this.#onDurable = onDurable;
  }

  get isDurable(): boolean {
    return this.durableSequence === this.sequence;
  }

  /** The mesh's clock, or the local one until the mesh has responded. */
  get nowMs(): number {
    return this.timeOf(monotonicMs());
  }

  timeOf(monotonicAtMs: number): number {
    return monotonicAtMs + (this.#clockOffsetMs ??= Date.now() - monotonicMs());
  }

  find(kind: CallKind, name: string): Call | undefined {
    return this.#calls.get(idOf(kind, name));
  }

  /** Whether a call was recorded, and before the other one if that was too. */
  precedes(id: string, otherId: string): boolean {
    for (const one of this.#calls.keys()) if (one === id || one === otherId) return one === id;
    return false;
  }

  nextEvent(name: string): ReceivedEvent | undefined {
    return this.#events.get(name)?.[0];
  }

  consume({ name, slot }: ReceivedEvent): void {
    this.#events.get(name)?.shift();
    this.#consumedSlots.add(slot);
  }

  /** Calls do not overlap, so an older response never replaces a newer one. */
  sync(isRefresh: boolean): Promise<SyncWorkflowResponse> {
    const syncing = this.#syncing.then(async () =>
      this.#apply(await this.#store.sync(isRefresh), isRefresh),
    );
    this.#syncing = syncing;
    return syncing;
  }

  /** Sends the fact without waiting for earlier ones. */
  append(fact: Fact, value: string, onRejected: (error: unknown) => void): void {
    const sequence = (fact.sequence = this.sequence += 1);
    const [earlier, write] = [this.durable, this.#store.record(fact, value)];
    this.durable = (async () => {
      try {
        await write;
      } catch (error) {
        this.isBroken = true;
        onRejected(error);
      }
      await earlier;
      this.durableSequence = sequence;
      this.#onDurable();
      return monotonicMs();
    })();
  }

  #apply(response: SyncWorkflowResponse, isRefresh: boolean): SyncWorkflowResponse {
    this.#clockOffsetMs = response.nowMs - monotonicMs();
    for (const call of response.calls) {
      this.#calls.set(idOf(call.kind, call.name), call);
      if (call.isPosition && !isRefresh) this.positions.set(call.scope, call);
    }
    if (!isRefresh) ({ calls: this.calls, hasChildren: this.hasChildren } = response);
    this.#events = new Map();
    for (const event of response.events)
      if (!this.#consumedSlots.has(event.slot)) addTo(this.#events, event.name, event);
    return (this.response = response);
  }
}

export function addTo<Item>(lists: Map<string, Item[]>, key: string, item: Item): void {
  if (lists.get(key)?.push(item) === undefined) lists.set(key, [item]);
}
