// Waits for the end of a task for as long as its caller does, whichever nodes go away meanwhile.
import { setTimeout as pause } from "node:timers/promises";
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import { MeshRefusal } from "../../rpc/calls/mesh-refusal.js";
import { isEnd } from "../../rpc/calls/task-words.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import { AWAIT_MS, POLL_MS } from "./fixed-bounds.js";
import type { OpenCall } from "./open-call.js";

/** Where the nodes allow no wait of this length, they are asked now and then. */
const LEAST_WAIT_MS = 1_000;

/**
 * The task once it has ended. A mesh that cannot answer at the moment is asked again.
 * @throws MeshRefusal "not_found" and others that time does not mend; the reason of the signal
 */
export async function endOf(
  mesh: Pick<MeshClient, "get">,
  id: string,
  { signal, retryForMs }: OpenCall["limits"],
): Promise<Task> {
  let waitMs = AWAIT_MS;
  for (;;) {
    const request = { id, waitMs, linearizable: false, minIndex: 0 };
    try {
      const task = await mesh.get(request, signal, retryForMs);
      if (isEnd(task.status)) return task;
      if (waitMs > 0) continue;
    } catch (error) {
      if (!(error instanceof MeshRefusal)) throw error;
      const { field, httpStatus } = error.problem;
      if (field === "wait") {
        // Longer than `limits.waitMs` of the nodes.
        waitMs = waitMs > LEAST_WAIT_MS ? Math.floor(waitMs / 2) : 0;
        continue;
      }
      if (httpStatus < 500) throw error;
    }
    await pause(POLL_MS, undefined, { signal });
  }
}
