// A per-request AbortSignal that fires when the client disconnects or the gateway stops.
import type { FastifyReply } from "fastify";

/** Returns the signal, and a cleanup function to call after the response. */
export function clientSignal(
  reply: FastifyReply,
  stopping: AbortSignal,
): { readonly signal: AbortSignal; readonly cleanup: () => void } {
  const controller = new AbortController();
  const response = reply.raw;
  const onClose = (): void => {
    if (!response.writableFinished) controller.abort(new Error("the client disconnected"));
  };
  const onStop = (): void => controller.abort(stopping.reason);
  response.once("close", onClose);
  stopping.addEventListener("abort", onStop);
  if (stopping.aborted) onStop();
  return {
    signal: controller.signal,
    cleanup: () => {
      response.off("close", onClose);
      stopping.removeEventListener("abort", onStop);
    },
  };
}
