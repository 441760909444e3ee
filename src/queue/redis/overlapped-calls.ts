// Keeps Redis busy during a long run of calls. Each call is prepared and sent while Redis runs the one before it.

const ignore = (): void => undefined;

/**
 * Keeps at most two calls in flight, and passes on their replies in order. A call is sent before the previous one
 * has succeeded, so its script must reject it if it is out of turn.
 * @param sendAll awaits `overlap` with each call that it has sent
 * @throws the first error, once no call is in flight
 */
export async function overlapCalls<Reply>(
  sendAll: (overlap: (call: Promise<Reply>) => Promise<void>) => Promise<void>,
  onReply: (reply: Reply) => void = ignore,
): Promise<void> {
  let newest: Promise<Reply> | undefined;
  let newestSettled: Promise<unknown> | undefined;
  try {
    await sendAll(async (call) => {
      const previous = newest;
      newest = call;
      newestSettled = call.catch(ignore);
      if (previous !== undefined) onReply(await previous);
    });
    if (newest !== undefined) onReply(await newest);
  } finally {
    await newestSettled;
  }
}
