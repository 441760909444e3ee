// Writes and reads the live output of tasks. scripts/lib/streams.lua describes how it is stored.
import { QueueError, taskNotFound } from "../../contract/errors.js";
import { decodeChunk } from "../../contract/stream-chunk.js";
import type {
  AttemptChunks,
  StreamItem,
  StreamPage,
  StreamPosition,
} from "../../gen/mesh/v1/stream_service.js";
import { problemFrom } from "../../rpc/transport/status.js";
import { decryptOutput, encryptChunk } from "../../security/encryption/decrypt.js";
import { isOutOfMemory, RedisBehind } from "./errors.js";
import { Keyspace, pairsOf } from "./keyspace.js";
import { asArray, asNumber, asText, type Packed, readPacked } from "./records/message-pack.js";
import { storedStatus } from "./records/state-layout.js";
import { STREAM_ITEM, STREAM_KIND, STREAM_PAGE } from "./records/stream-layouts.js";
import { RedisScript, type ScriptArguments } from "./script.js";

const appendScript = new RedisScript("stream-append.lua");
const readScript = new RedisScript("stream-read.lua");

/** A position in stream-read.lua's form. */
const POSITION = /^b?(?:0|[1-9]\d{0,15})-(?:0|[1-9]\d{0,15})$/;
/** A cursor starts with the end of its task's ID, so that it cannot be used for another stream by mistake. */
const CURSOR_ID_LENGTH = 6;

export interface StreamCall {
  /** The call throws RedisBehind unless Redis has applied this entry. */
  readonly minIndex: number;
  /** The queues that the caller may access. Undefined for all. */
  readonly queues: readonly string[] | undefined;
}

export class StreamStore extends Keyspace {
  /** A full Redis drops the chunks. The tasks must continue, because finishing is what frees memory. */
  async append(call: StreamCall, attempts: readonly AttemptChunks[]): Promise<void> {
    const args = attempts.flatMap(({ taskId, fence, sequence, chunks }) => [
      ...[taskId, fence, sequence, chunks.length],
      ...chunks.map((chunk) => encryptChunk(taskId, chunk, this.keyring)),
    ]);
    await this.#run(appendScript, call, ["store", ...args]).catch((error: unknown) => {
      if (!isOutOfMemory(error)) throw error;
      return this.#run(appendScript, call, ["drop", ...args]);
    });
  }

  /**
   * Returns a page for each stream. Together they have up to 2,000 items and about 1 MiB.
   * @param verifies also compares each stream with its task, which costs more
   */
  async read(
    call: StreamCall,
    streams: readonly StreamPosition[],
    verifies: boolean,
  ): Promise<StreamPage[]> {
    const positions = streams.map(positionOf);
    const args = streams.flatMap(({ id, descendants }, at) => {
      const position = positions[at];
      return position === undefined ? ["", "", 0] : [id, position, Number(descendants)];
    });
    const pages = asArray(
      readPacked(await this.#run(readScript, call, [Number(verifies), ...args])),
    );
    return streams.map(({ id, after }, at) => {
      const page = pages[at];
      if (Array.isArray(page)) return this.#page(id, page);
      const error = positions[at] === undefined ? invalidCursorError(id) : taskNotFound(id);
      return { items: [], cursor: after, ended: false, problem: problemFrom(error) };
    });
  }

  #run(
    script: RedisScript,
    { minIndex, queues }: StreamCall,
    args: ScriptArguments,
  ): Promise<Buffer> {
    const scope = queues === undefined ? "" : ` ${queues.join(" ")} `;
    return script.call(this, [minIndex, scope, ...args], {
      code: "BEHIND",
      toError: ({ message }) => new RedisBehind(Number(message.split(" ")[1]), minIndex),
    });
  }

  #page(id: string, page: readonly Packed[]): StreamPage {
    const items: StreamItem[] = [];
    for (const [position, packed] of pairsOf(asArray(page[STREAM_PAGE.ITEMS]))) {
      const fields = asArray(packed);
      const taskId = fields[STREAM_ITEM.TASK] === undefined ? id : asText(fields[STREAM_ITEM.TASK]);
      const item = {
        cursor: cursorOf(id, asText(position)),
        taskId,
        queue: asText(fields[STREAM_ITEM.QUEUE] ?? page[STREAM_PAGE.QUEUE]),
        attempt: asNumber(fields[STREAM_ITEM.ATTEMPT]),
        kind: this.#kind(taskId, fields),
        restarted: fields[STREAM_ITEM.IS_RESTART] === true,
        payloadHidden: false,
        step: "",
      };
      if (item.kind?.$case === "chunk") {
        const { json, step, restarted } = decodeChunk(item.kind.value);
        [item.kind.value, item.step, item.restarted] = [json, step, restarted];
      }
      // Each missing chunk of a descendant is a gap of its own.
      if (isGapOf(taskId, item) && isGapOf(taskId, items.at(-1))) items.pop();
      items.push(item);
    }
    const cursor = cursorOf(id, asText(page[STREAM_PAGE.POSITION]));
    return { items, cursor, ended: page[STREAM_PAGE.HAS_ENDED] === true };
  }

  #kind(taskId: string, fields: readonly Packed[]): StreamItem["kind"] {
    const value = fields[STREAM_ITEM.VALUE];
    switch (asNumber(fields[STREAM_ITEM.KIND])) {
      case STREAM_KIND.CHUNK:
        return {
          $case: "chunk",
          value: decryptOutput(taskId, "chunk", asText(value), this.keyring),
        };
      case STREAM_KIND.PROGRESS: {
        // As progress.lua stores it: a percentage, or else the data after the first space.
        const stored = asText(value);
        const text = stored.slice(stored.indexOf(" ") + 1);
        return { $case: "progress", value: decryptOutput(taskId, "progress", text, this.keyring) };
      }
      case STREAM_KIND.STATUS:
        return { $case: "status", value: storedStatus(asNumber(value)) };
      default:
        return { $case: "gap", value: true };
    }
  }
}

function isGapOf(taskId: string, item: StreamItem | undefined): boolean {
  return item?.kind?.$case === "gap" && item.taskId === taskId;
}

function cursorOf(id: string, position: string): string {
  return position && `${id.slice(-CURSOR_ID_LENGTH)}.${position}`;
}

/** Undefined if the cursor is not one of this stream. */
function positionOf({ id, after }: StreamPosition): string | undefined {
  const position = after.slice(after.lastIndexOf(".") + 1);
  return after === "" || (POSITION.test(position) && cursorOf(id, position) === after)
    ? position
    : undefined;
}

function invalidCursorError(id: string): QueueError {
  const message = `invalid cursor: use that of an item from the stream of ${id}`;
  return new QueueError("invalid_cursor", message, { field: "after" });
}
