// Detects that a deploy has shifted the positions of children while their parent was waiting for them.
//
// The mesh would ignore the added child, whose position is taken, and run the last one twice. A wait that
// is not over therefore stores a digest of each child's data in a `waiting:N` marker.
import { createHash } from "node:crypto";
import type { ChildRequest } from "./mesh-requests.js";
import type { RunState } from "./run-state.js";

/** The digests of the children without a key since the previous wait, by type and in call order. */
type Digests = Map<string, string[]>;

interface WaitingMarker {
  readonly digests: readonly (readonly [type: string, digests: readonly string[]])[];
  /** Whether nothing but the code decided which children preceded the wait. */
  readonly isFixed: boolean;
}

/** The markers must leave room for the rest of the record. Later children and waits are not checked. */
const MAX_CHILDREN = 10_000;
const MAX_WAITS = 100;

export class ChildPositions {
  readonly #run: RunState;
  readonly #markers = new Map<number, WaitingMarker | undefined>();
  #digests: Digests = new Map();
  #count = 0;

  constructor(run: RunState) {
    this.#run = run;
  }

  /**
   * Adds a child that has no key and is outside steps.
   * @param wait the number of the next wait
   * @returns a function that reports, once the record is loaded, whether the child was shifted
   */
  add({ type, dataJson }: ChildRequest, wait: number): () => boolean {
    if ((this.#count += 1) > MAX_CHILDREN || wait > MAX_WAITS) return () => false;
    const digest = shortDigest(dataJson);
    const current = this.#digests.get(type) ?? [];
    this.#digests.set(type, current);
    const index = current.push(digest) - 1;
    return () => {
      const marker = this.#marker(wait);
      const earlier = marker?.digests.find(([one]) => one === type)?.[1];
      if (earlier === undefined || index < earlier.length) return false;
      const displaced = earlier.filter((one, at) => one !== current[at]);
      // Data may differ in every run, and after I/O a parallel branch may have overtaken the wait.
      const isFixed = marker?.isFixed === true && !this.#run.calls.hasUnprompted;
      return isFixed ? displaced.length > 0 : displaced.includes(digest);
    };
  }

  /**
   * Call it when a wait starts.
   * @param isAlone whether no other call is open, and every position has its own task
   * @returns the function to call if the wait is not over
   */
  startWait(wait: number, isAlone: boolean): () => Promise<void> {
    const { log, calls, isProbe } = this.#run;
    let digests = this.#count <= MAX_CHILDREN ? [...this.#digests] : [];
    this.#digests = new Map();
    return async () => {
      if (digests.length === 0 || isProbe || this.#marker(wait) !== undefined) return;
      const marker: WaitingMarker = { digests, isFixed: isAlone && !calls.hasUnprompted };
      digests = [];
      // Without the marker, only this check is lost.
      await log.appendMarker(`waiting:${wait}`, JSON.stringify(marker)).catch(() => undefined);
    };
  }

  #marker(wait: number): WaitingMarker | undefined {
    if (!this.#markers.has(wait)) {
      const json = this.#run.log.findMarker(`waiting:${wait}`)?.value;
      this.#markers.set(wait, json === undefined ? undefined : (JSON.parse(json) as WaitingMarker));
    }
    return this.#markers.get(wait);
  }
}

export function shortDigest(text: string): string {
  return createHash("sha256").update(text).digest("base64url").slice(0, 8);
}
