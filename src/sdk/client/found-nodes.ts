// Addresses of nodes that are looked up somewhere: at first, and again where no node that is known answers.
import type { NodeDirectory } from "../../rpc/calls/peers.js";
import { LOOKUP_PAUSE_MS } from "./fixed-limits.js";

type NodeAddresses = ReturnType<NodeDirectory["records"]>;

/** Asks for the addresses once. What it rejects with says why there are none. */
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

  /** Why the last look found none; undefined where it did. */
  get failure(): string | undefined {
    return this.#failure;
  }

  /** Those that were found last: kept while a look finds none. */
  records(): NodeAddresses {
    return this.#known;
  }

  lookAgain(): void {
    if (performance.now() >= this.#nextAtMs) void this.look();
  }

  /** Looks now, or joins the look that is under way. Where none are found, `failure` says why. */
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
