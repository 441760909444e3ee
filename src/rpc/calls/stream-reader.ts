// Reads the streams of tasks through any available node. Concurrent readers share calls, because a call costs far more
// than an item. A reader asks for its next page only once it has consumed the last, so a slow one buffers nothing.
import { setTimeout as sleep } from "node:timers/promises";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import type { StreamPage, StreamPosition } from "../../gen/mesh/v1/stream_service.js";
import { DEFAULT_RETRY_AFTER_MS } from "./fixed-limits.js";
import type { MeshCalls } from "./mesh-calls.js";
import { MeshRejection } from "./mesh-rejection.js";
import { requirePresent } from "./responses.js";

const LONG_POLL_MS = 10_000;
const IDLE_AFTER_MS = 1_000;
/** Each call of a busy reader waits this long for others to join it. */
const GATHER_MS = 10;

/**
 * A call returns for all of its streams as soon as one grows. Idle streams therefore have calls of their own, or they
 * would be read as often as the busiest. A first read does not wait, so that it confirms the stream.
 */
type Pace = "first" | "busy" | "idle";

interface Read {
  readonly position: StreamPosition;
  readonly signal: AbortSignal;
  readonly resolve: (page: StreamPage) => void;
  readonly reject: (error: unknown) => void;
  /** Set once it is sent. */
  onAbort?: () => void;
}

export class StreamReader {
  readonly #mesh: Pick<MeshCalls, "readStreams">;
  readonly #gathered = new Map<Pace, Read[]>();

  constructor(mesh: Pick<MeshCalls, "readStreams">) {
    this.#mesh = mesh;
  }

  /**
   * Yields the first page, and then each that advances, until the stream ends. After the first, it outlasts any outage.
   * @throws MeshRejection, or the reason of `signal`
   */
  async *pages(start: StreamPosition, signal: AbortSignal): AsyncGenerator<StreamPage, void, void> {
    let read: Read | undefined;
    const abort = (): void => {
      read?.reject(signal.reason);
      read?.onAbort?.();
    };
    const readAfter = (after: string, pace: Pace): Promise<StreamPage> =>
      new Promise((resolve, reject) => {
        signal.throwIfAborted();
        read = { position: { ...start, after }, signal, resolve, reject };
        this.#gather(read, pace);
      });
    signal.addEventListener("abort", abort);
    try {
      let page = await readAfter(start.after, "first");
      yield page;
      for (let advancedAtMs = performance.now(); !page.ended;) {
        const { cursor } = page;
        const isIdle = performance.now() - advancedAtMs > IDLE_AFTER_MS;
        try {
          page = await readAfter(cursor, isIdle ? "idle" : "busy");
        } catch (error) {
          if (!(error instanceof MeshRejection) || !isTemporary(error.problem)) throw error;
          await sleep(DEFAULT_RETRY_AFTER_MS, undefined, { signal }).catch(() => undefined);
        }
        if (page.cursor === cursor && !page.ended) continue;
        yield page;
        advancedAtMs = performance.now();
      }
    } finally {
      signal.removeEventListener("abort", abort);
    }
  }

  #gather(read: Read, pace: Pace): void {
    const gathered = this.#gathered.get(pace);
    if (gathered !== undefined) {
      gathered.push(read);
      return;
    }
    const reads = [read];
    this.#gathered.set(pace, reads);
    const send = (): void => {
      this.#gathered.delete(pace);
      const open = reads.filter(({ signal }) => !signal.aborted);
      while (open.length > 0) void this.#send(open.splice(0, STREAM_LIMITS.streamsPerRead), pace);
    };
    setTimeout(send, pace === "first" ? 0 : GATHER_MS);
  }

  async #send(reads: readonly Read[], pace: Pace): Promise<void> {
    const call = new AbortController();
    const onAbort = (): void => {
      if (reads.every(({ signal }) => signal.aborted)) call.abort();
    };
    for (const read of reads) read.onAbort = onAbort;
    const streams = reads.map(({ position }) => position);
    try {
      const waitMs = pace === "first" ? 0 : LONG_POLL_MS;
      const { pages } = await this.#mesh.readStreams({ streams, waitMs }, call.signal);
      for (const [at, read] of reads.entries()) {
        const page = requirePresent(pages[at]);
        if (page.problem === undefined) read.resolve(page);
        else read.reject(new MeshRejection(page.problem));
      }
    } catch (error) {
      for (const read of reads) read.reject(error);
    }
  }
}

/** A rate limit is temporary too. */
function isTemporary({ httpStatus, retryAfterMs }: MeshRejection["problem"]): boolean {
  return httpStatus >= 500 || retryAfterMs > 0;
}
