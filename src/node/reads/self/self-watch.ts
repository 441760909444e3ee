// Tells those who watch this node how it stands and what it did: when there is news, a few times a second at
// most, and now and then that it lives. Costs nothing while nobody watches.
import { setTimeout as pause } from "node:timers/promises";
import {
  NodeStanding,
  type WatchNodeRequest,
  type WatchNodeResponse,
} from "../../../gen/mesh/v1/node_watch.js";
import type { Chronicle } from "./chronicle.js";
import { withoutTimes } from "./own-standing.js";

/** How often is looked for news. */
const LOOK_MS = 250;
/** Longest silence: whoever hears nothing for longer hears the node no more. */
const LIFE_SIGN_MS = 1_000;
/** The standing is told so often though nothing of it has changed but times. */
const STANDING_MS = 5_000;

export class SelfWatch {
  readonly #chronicle: Chronicle;
  readonly #standing: () => NodeStanding;
  readonly #closing = new AbortController();

  constructor(chronicle: Chronicle, standing: () => NodeStanding) {
    this.#chronicle = chronicle;
    this.#standing = standing;
  }

  /** What is new to whoever knows `known`, until `signal` is aborted or the node stops. */
  async *watch(known: WatchNodeRequest, signal: AbortSignal): AsyncIterable<WatchNodeResponse> {
    const ended = AbortSignal.any([signal, this.#closing.signal]);
    const { process } = this.#chronicle;
    let after = known.process === process ? known.after : 0;
    let told: Uint8Array = new Uint8Array();
    let [toldAtMs, standingAtMs] = [Number.NEGATIVE_INFINITY, Number.NEGATIVE_INFINITY];
    while (!ended.aborted) {
      const standing = this.#standing();
      const content = NodeStanding.encode(withoutTimes(standing)).finish();
      const happenings = [...this.#chronicle.after(after)];
      const nowMs = performance.now();
      const isNews =
        happenings.length > 0 ||
        Buffer.compare(content, told) !== 0 ||
        nowMs - standingAtMs >= STANDING_MS;
      if (isNews || nowMs - toldAtMs >= LIFE_SIGN_MS - LOOK_MS / 2) {
        after = happenings.at(-1)?.sequence ?? after;
        told = content;
        toldAtMs = nowMs;
        if (isNews) standingAtMs = nowMs;
        const sentAtMs = this.#chronicle.nowMs();
        yield { process, standing: isNews ? standing : undefined, happenings, nowMs: sentAtMs };
      }
      await pause(LOOK_MS, undefined, { signal: ended }).catch(() => undefined);
    }
  }

  /** Whoever watches is told no more. */
  close(): void {
    this.#closing.abort();
  }
}
