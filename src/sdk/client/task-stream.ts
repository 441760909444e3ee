// Iterates over the live output of a task.
import { type StreamItem, streamItemOf } from "../../contract/resources/stream-item.js";
import { stoppable } from "../../platform/collections/stoppable.js";
import { toClientError } from "../../rpc/calls/client-errors.js";
import {
  FLAG,
  requireString,
  type Rules,
  STRING,
  validateOptions,
} from "../../rpc/calls/option-rules.js";
import type { StreamReader } from "../../rpc/calls/stream-reader.js";
import { CALL_RULES, type CallOptions } from "./open-calls.js";

export interface StreamOptions extends Pick<CallOptions, "signal"> {
  /** The cursor of the last item that you have. Default: the stream starts at its beginning. */
  readonly after?: string | undefined;
  /** Also yields the items of the task's children, recursively. */
  readonly descendants?: boolean | undefined;
}

const RULES: Rules<StreamOptions> = { after: STRING, descendants: FLAG, signal: CALL_RULES.signal };

/** @param closing aborted when the client closes */
export function streamOf(
  reader: StreamReader,
  id: string,
  options: StreamOptions,
  closing: AbortSignal,
): AsyncIterable<StreamItem> {
  return stoppable(async function* (stopped) {
    requireString("id", id);
    validateOptions(RULES, options);
    const { after = "", descendants = false, signal = closing } = options;
    const stopSignal = AbortSignal.any([stopped, signal, closing]);
    try {
      for await (const { items } of reader.pages({ id, after, descendants }, stopSignal)) {
        for (const item of items) {
          stopSignal.throwIfAborted();
          yield streamItemOf(item);
        }
      }
    } catch (error) {
      throw toClientError(error);
    }
  });
}
