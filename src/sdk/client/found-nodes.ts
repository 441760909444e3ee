// Caches discovered node addresses. Looks them up initially, and again if no known node responds.
import type { NodeDirectory } from "../../rpc/calls/peers.js";
import { LOOKUP_PAUSE_MS } from "./fixed-limits.js";

type NodeAddresses = ReturnType<NodeDirectory["records"]>;

/** Performs one lookup. Rejects with the reason if it finds no nodes. */
export type FindNodes = () => Promise<NodeAddresses>;

export class FoundNodes implements NodeDirectory {
  readonly formation = undefined;
  readonly #find: FindNodes;
  #known: NodeAddresses = [];
  #failure: string | undefined;
  #looking: Promise<void> | undefined;
  #nextAtMs = 0;

  constructor(find: FindNodes) {
    this.#find = find;
  }

  /** Why the last lookup failed. Undefined if it succeeded. */
  get failure(): string | undefined {
    return this.#failure;
  }

  /** The addresses from the last successful lookup. */
  records(): NodeAddresses {
    return this.#known;
  }

  lookAgain(): void {
    if (performance.now() >= this.#nextAtMs) void this.look();
  }

  /** Starts a lookup or joins the one in flight. If it finds no nodes, `failure` has the reason. */
  look(): Promise<void> {
    this.#looking ??= this.#lookOnce().finally(() => {
      this.#looking = undefined;
      this.#nextAtMs = performance.now() + LOOKUP_PAUSE_MS;
    });
    return this.#looking;
  }

  async #lookOnce(): Promise<void> {
    try {
      this.#known = await this.#find();
      this.#failure = undefined;
    } catch (error) {
      this.#failure = error instanceof Error ? error.message : String(error);
    }
  }
}
