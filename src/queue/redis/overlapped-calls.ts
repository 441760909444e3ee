// Keeps Redis busy during a long run of calls. Each call is prepared and sent while Redis runs the one before it.

const ignore = (): void => undefined;

/**
 * Sends a call for each item, with at most two in flight, and passes on their replies in order. A call is sent
 * before the previous one has succeeded, so its script must reject it if it is out of turn.
 * @throws the first error, once no call is in flight
 */
export async function overlapCalls<Item, Reply>(
  items: Iterable<Item> | AsyncIterable<Item>,
  send: (item: Item) => Promise<Reply>,
  onReply: (reply: Reply) => void = ignore,
): Promise<void> {
  let newest: Promise<Reply> | undefined;
  let newestSettled: Promise<unknown> | undefined;
  try {
    for await (const item of items) {
      const previous = newest;
      newest = send(item);
      newestSettled = newest.catch(ignore);
      if (previous !== undefined) onReply(await previous);
    }
    if (newest !== undefined) onReply(await newest);
  } finally {
    await newestSettled;
  }
}
