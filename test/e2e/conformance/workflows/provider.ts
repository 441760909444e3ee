// A model of a service that deduplicates requests by their idempotency keys, as payment providers and carriers do.
import { EventEmitter, once } from "node:events";

/**
 * - refuse: a transient error without an effect
 * - decline: a non-retryable error without an effect
 * - lose: the effect, and then a transient error
 * - hold: the effect, and a response only when the test releases it
 * - stall: neither until the test releases it
 */
export type Fault = "refuse" | "decline" | "lose" | "hold" | "stall";
/** By action: what happens to its first requests. Null stands for a normal one. */
export type Faults = Readonly<Record<string, readonly (Fault | null)[]>>;

export type Response =
  { readonly value: unknown } | { readonly error: string; readonly isFinal: boolean };

const UUID = /^[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}$/;
const UNDO = "undo ";

export class Provider {
  /** Each request: its action if it took effect, and otherwise such as "charge (repeated)" or "charge (refused)". */
  readonly log: string[] = [];
  /** Requests that a real service would reject, or that would lose money. */
  readonly misuses: string[] = [];
  /** By action: when it was first requested. */
  readonly requestedAtMs = new Map<string, number>();
  /** The action of each receipt that nothing has reversed. */
  readonly #active = new Map<string, string>();
  readonly #reversedByHand = new Set<string>();
  readonly #requestByKey = new Map<string, string>();
  readonly #receiptByKey = new Map<string, string>();
  readonly #faults: Map<string, (Fault | null)[]>;
  readonly #requests = new EventEmitter();
  readonly #releases = new EventEmitter();

  constructor(faults: Faults = {}) {
    this.#faults = new Map(Object.entries(faults).map(([action, list]) => [action, [...list]]));
  }

  /** The actions that are in effect, sorted. */
  get effects(): string[] {
    return [...this.#active.values()].sort();
  }

  receiptOf(action: string): string | undefined {
    return [...this.#active].find(([, one]) => one === action)?.[0];
  }

  /**
   * @param request an action, or "undo" and a receipt, whose action is then such as "undo charge"
   * @param key null if the caller sends none
   */
  async serve(request: string, key: string | null): Promise<Response> {
    const action = request.startsWith(UNDO) ? request.replace(/@\d+$/, "") : request;
    if (!this.requestedAtMs.has(action)) this.requestedAtMs.set(action, Date.now());
    this.#requests.emit(action);
    if (key !== null) this.#checkKey(request, key);
    const fault = this.#faults.get(action)?.shift();
    const isKnown = key !== null && this.#receiptByKey.has(key);
    if (fault === "refuse" || (fault === "decline" && !isKnown)) {
      const verb = fault === "refuse" ? "refused" : "declined";
      this.log.push(`${action} (${verb})`);
      return { error: `${action} was ${verb}`, isFinal: fault === "decline" };
    }
    if (fault === "stall") {
      this.log.push(`${action} (stalled)`);
      await once(this.#releases, action);
    }
    const value = this.#applyOnce(request, action, key);
    if (fault === "hold") await once(this.#releases, action);
    return fault === "lose" ? { error: `${action} got no response`, isFinal: false } : { value };
  }

  async requested(action: string): Promise<void> {
    if (!this.requestedAtMs.has(action)) await once(this.#requests, action);
  }

  release(action: string): void {
    this.#releases.emit(action);
  }

  /** An operator's reversal. An undo that follows it does no harm. */
  reverseByHand(receipt: string): void {
    this.log.push(`(reversed ${receipt})`);
    this.#active.delete(receipt);
    this.#reversedByHand.add(receipt);
  }

  #checkKey(request: string, key: string): void {
    const first = this.#requestByKey.get(key) ?? request;
    this.#requestByKey.set(key, first);
    if (!UUID.test(key)) this.misuses.push(`${request} has the key "${key}"`);
    if (first !== request) this.misuses.push(`${request} has the key of ${first}`);
  }

  #applyOnce(request: string, action: string, key: string | null): string {
    const known = key === null ? undefined : this.#receiptByKey.get(key);
    this.log.push(known === undefined ? action : `${action} (repeated)`);
    if (known !== undefined) return known;
    const receipt = `${action}@${this.log.filter((entry) => entry === action).length}`;
    if (key !== null) this.#receiptByKey.set(key, receipt);
    if (request.startsWith(UNDO)) this.#reverse(request.slice(UNDO.length));
    else this.#active.set(receipt, action);
    return receipt;
  }

  #reverse(receipt: string): void {
    if (!this.#active.delete(receipt) && !this.#reversedByHand.has(receipt))
      this.misuses.push(`${receipt} was undone, but is not in effect`);
  }
}
