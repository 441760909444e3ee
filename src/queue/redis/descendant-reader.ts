// Reads the descendants of a task in pages. The cursor holds the position, so a node stores no state between
// pages.
import { QueueError } from "../../contract/errors.js";
import type { ListTaskResultsRequest } from "../../gen/mesh/v1/task_family.js";
import { MAX_TASKS_PER_ENTRY } from "../state/committed-entry.js";
import { InvalidCursor } from "./errors.js";
import { decodeRunState, type RunState } from "./records/run-state.js";
import { RedisScript } from "./script.js";
import { type Keyspace, pairsOf } from "./keyspace.js";

const script = new RedisScript("descendants-read.lua");
const START = "-1 -1 -1";
const POSITION = /^\d{1,16} (-1|\d{1,16}) (-1|\d{1,16})$/;
const RETRY_AFTER_MS = 100;

/** A task's state and one page of its relatives. */
export interface Relatives {
  readonly state: RunState;
  /** Each task comes with the cursor that continues after it. */
  readonly tasks: readonly { readonly id: string; readonly cursor: string }[];
  /** Empty on the last page. */
  readonly nextCursor: string;
  /** The log index that the page reflects. */
  readonly index?: number;
}

/**
 * Returns undefined if there is no such task.
 * @throws InvalidCursor, RedisUnavailable, QueueError "overloaded"
 */
export async function readDescendants(
  keyspace: Keyspace,
  { id, cursor, limit, maxIndex }: Omit<ListTaskResultsRequest, "minIndex" | "relation">,
): Promise<Relatives | undefined> {
  const position = cursor === "" ? START : Buffer.from(cursor, "base64url").toString("latin1");
  if (cursor !== "" && !POSITION.test(position)) throw new InvalidCursor();
  const sequenceLimit =
    maxIndex === undefined ? "+inf" : String((maxIndex + 1) * MAX_TASKS_PER_ENTRY);
  const args = [id, limit, sequenceLimit, ...position.split(" ")];
  const reply = await script.call<unknown>(keyspace, args);
  if (reply === null) return undefined;
  if (!Array.isArray(reply)) {
    throw new QueueError("overloaded", "descendants are being counted again after a retry", {
      retryAfterMs: RETRY_AFTER_MS,
    });
  }
  const [state, applied, next, ...rows] = reply as [Buffer, Buffer, Buffer, ...Buffer[]];
  return {
    state: decodeRunState(state),
    tasks: pairsOf(rows).map(([task, at]) => ({
      id: String(task),
      cursor: at.toString("base64url"),
    })),
    nextCursor: next.toString("base64url"),
    index: Number.parseInt(applied.toString(), 10),
  };
}
