// The MessagePack arrays of the live output of tasks; see scripts/lib/streams.lua.
import { group, record } from "./define-layout.js";

export const STREAM_HEAD = record(
  "QUEUE",
  "ANCESTORS", // IDs, from the parent upward
  "LAST_ID", // of the newest entry
  "BYTES IS_TRIMMED ENDS_IN_GAP",
  "NEXT_CHUNK", // the sequence number that the running attempt's next chunk should have
  "FOLLOWED_FROM", // 0, or the log index after which it gets the statuses of descendants that have no stream
  "STATUS ATTEMPT FENCE", // as of the last status item
  "MISSED", // absent, or a gap item for a descendant that wrote while this task was finished
);
export const STREAM_KIND = { CHUNK: 1, PROGRESS: 2, STATUS: 3, GAP: 4 } as const;
export const STREAM_ITEM = record(
  "KIND ATTEMPT",
  "VALUE", // text or a status; for a descendant's chunk or progress, the ID of the entry in its own stream
  "IS_RESTART",
  "TASK QUEUE", // only for a descendant
);
/** The arguments of stream-append.lua. The chunks follow each group. */
export const STREAM_APPEND = group("ID FENCE SEQUENCE COUNT");
/** The arguments of stream-read.lua. */
export const STREAM_READ = group("ID AFTER HAS_DESCENDANTS");
/** ITEMS alternates between a position and a STREAM_ITEM. */
export const STREAM_PAGE = record("QUEUE POSITION HAS_ENDED ITEMS");
