// A chunk of live output as workers send it and Redis stores it: JSON text, which a line may precede that has "=" or,
// if the chunk restarts its step, "!", and then the name of the step. JSON starts with neither.

export interface Chunk {
  readonly json: string;
  /** Empty before a handler's first step or wait. */
  readonly step: string;
  /** It replaces the earlier chunks of its step. */
  readonly restarted: boolean;
}

/** Inside a worker, it takes the number of a chunk that is never sent, so that the stream gets a gap. */
export const GAP_CHUNK = "";
/** The step of a chunk that any of several running steps may have caused. It is never restarted. */
export const SHARED_STEP = "taskmesh:shared";

const HEADER = /^([=!])([^\n]{0,4096})\n/;

export function encodeChunk({ json, step, restarted }: Chunk): string {
  return restarted || step !== "" ? `${restarted ? "!" : "="}${step}\n${json}` : json;
}

export function decodeChunk(text: string): Chunk {
  const [header = "", mark, step = ""] = HEADER.exec(text) ?? [];
  return { json: text.slice(header.length), step, restarted: mark === "!" };
}
