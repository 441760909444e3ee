// Serves mesh.v1.StreamService on any node. Readers pull, so a node keeps nothing for a slow one.
import { requireThat } from "../../contract/errors.js";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import { decodeChunk } from "../../contract/stream-chunk.js";
import type {
  AppendChunksRequest,
  AttemptChunks,
  ReadStreamsRequest,
  StreamPage,
} from "../../gen/mesh/v1/stream_service.js";
import { throwApiError } from "../../queue/redis/api-errors.js";
import { requireQueueName } from "../../queue/redis/search/request-filter.js";
import type { StreamCall } from "../../queue/redis/stream-store.js";
import type { Handlers } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import { highestSeenIndex } from "./catch-up.js";
import type { NodeTaskReads } from "./task-reads.js";

export class TaskStreams {
  readonly #node: NodeContext;
  readonly #reads: Pick<NodeTaskReads, "waitForAcknowledged" | "waitForIndex">;

  constructor(node: NodeContext, reads: NodeTaskReads) {
    this.#node = node;
    this.#reads = reads;
  }

  handlers(): Handlers<"streams"> {
    return {
      appendChunks: (request) => this.append(request).then(() => ({})),
      readStreams: async (request, { signal }) => ({ pages: await this.#read(request, signal) }),
    };
  }

  /** @throws QueueError "invalid_field", "redis_unavailable" */
  async append({ attempts, within }: AppendChunksRequest): Promise<void> {
    requireValidChunks(attempts);
    const { redis } = this.#node;
    // A handler can start before Redis has applied its assignment.
    const index = Math.max(0, ...attempts.map(({ fence }) => fence));
    await this.#reads.waitForIndex(index);
    await redis.streams.append(this.#callAt(index, within), attempts).catch(throwApiError);
  }

  async #read(request: ReadStreamsRequest, signal: AbortSignal): Promise<StreamPage[]> {
    const { streams, waitMs } = request;
    const { streamsPerRead, waitMs: maxWaitMs } = STREAM_LIMITS;
    const isWithinLimit = streams.length > 0 && streams.length <= streamsPerRead;
    requireThat(isWithinLimit, "streams", `must have 1 to ${streamsPerRead} items`);
    requireThat(waitMs <= maxWaitMs, "waitMs", `must be at most ${maxWaitMs}`);
    const hasNews = (page: StreamPage, at: number): boolean =>
      page.ended || page.problem !== undefined || page.cursor !== streams[at]?.after;
    let wake = (): void => undefined;
    let isOver = waitMs === 0;
    const end = (): void => {
      isOver = true;
      wake();
    };
    const timer = setTimeout(end, waitMs);
    signal.addEventListener("abort", end);
    const ids = streams.map(({ id }) => id);
    const stopWatching = this.#node.redis.streamWatch.watch(ids, () => wake());
    try {
      for (;;) {
        signal.throwIfAborted();
        const isLast = isOver;
        const woken = new Promise<void>((resolve) => (wake = resolve));
        const pages = await this.#pages(request, isLast);
        if (isLast || pages.some(hasNews)) return pages;
        await woken;
      }
    } finally {
      stopWatching();
      clearTimeout(timer);
      signal.removeEventListener("abort", end);
    }
  }

  /** A task that seems to be missing may just have been submitted. */
  async #pages({ streams, within }: ReadStreamsRequest, verifies: boolean): Promise<StreamPage[]> {
    const read = (index: number): Promise<StreamPage[]> =>
      this.#node.redis.streams
        .read(this.#callAt(index, within), streams, verifies)
        .catch(throwApiError);
    const pages = await read(0);
    const hasMissing = pages.some(({ problem }) => problem?.code === "not_found");
    return hasMissing ? read(await this.#reads.waitForAcknowledged()) : pages;
  }

  /** A Redis that is being rebuilt would repeat old statuses. */
  #callAt(index: number, within: ReadStreamsRequest["within"]): StreamCall {
    const { redis, machine, startIndex } = this.#node;
    const seenIndex = highestSeenIndex(redis.appliedWatch, machine, startIndex);
    for (const queue of within?.queues ?? []) requireQueueName(queue);
    return { minIndex: Math.max(index, seenIndex), queues: within?.queues };
  }
}

function requireValidChunks(attempts: readonly AttemptChunks[]): void {
  const { chunkBytes, chunksPerCall, bytesPerCall } = STREAM_LIMITS;
  let [count, totalBytes] = [0, 0];
  for (const [at, { chunks }] of attempts.entries()) {
    for (const chunk of chunks) {
      const [field, bytes] = [`attempts.${at}.chunks`, Buffer.byteLength(chunk)];
      const { json } = decodeChunk(chunk);
      requireThat(
        Buffer.byteLength(json) <= chunkBytes,
        field,
        `must have at most ${chunkBytes} bytes each`,
      );
      requireThat(jsonFaultOf(json) === undefined, field, "must be JSON texts");
      [count, totalBytes] = [count + 1, totalBytes + bytes];
    }
  }
  const fits = Math.max(count, attempts.length) <= chunksPerCall && totalBytes <= bytesPerCall;
  const rule = `must have at most ${chunksPerCall} chunks and ${bytesPerCall} bytes: split the call`;
  requireThat(fits, "attempts", rule);
}
