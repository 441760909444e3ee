// Sends batches of submissions to the leader. Their ids are fixed, and so is when they expire by log time:
// however often one is sent, each stays one task.
import { OPERATION_LIFETIME_MS } from "../transport/operation-id.js";
import { SUBMIT_TRY_MS } from "./fixed-bounds.js";
import type { MeshCaller } from "./mesh-caller.js";
import type { SendBatch } from "./submission-batcher.js";
import { stubOf } from "../transport/unary-client.js";

/** What it returns rejects with MeshRefusal where the whole call failed. */
export function batchSender(caller: Pick<MeshCaller, "call" | "inLogTime">): SendBatch {
  return async (items) => {
    const endsAtMs = Date.now() + OPERATION_LIFETIME_MS;
    // An earlier attempt of a handler may have submitted the same.
    const mayBeKnown = items.some(({ parent }) => parent !== "");
    const { results } = await caller.inLogTime((logTimeOf) => {
      const expiresAtMs = logTimeOf(endsAtMs);
      return caller.call({
        stub: stubOf("submitTasks"),
        request: (sentBefore) => ({
          items,
          resend: sentBefore || mayBeKnown,
          expiresAtMs,
          brief: true,
        }),
        repeat: "same",
        tryMs: SUBMIT_TRY_MS,
      });
    });
    return results;
  };
}
