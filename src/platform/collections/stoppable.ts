// An async generator queues `return` and `throw` behind a pending `next`. One that waits for its next item would
// therefore stay open after its consumer, such as a destroyed Readable, has left.

/** @param iterate gets a signal that aborts when the consumer stops. It may then throw the signal's reason. */
export function stoppable<Item>(
  iterate: (stopped: AbortSignal) => AsyncIterable<Item>,
): AsyncGenerator<Item, void, void> {
  const stop = new AbortController();
  const items = (async function* (): AsyncGenerator<Item, void, void> {
    try {
      yield* iterate(stop.signal);
    } catch (error) {
      if (!stop.signal.aborted || error !== stop.signal.reason) throw error;
    }
  })();
  const stopping =
    <Argument, Result>(method: (argument: Argument) => Result) =>
    (argument: Argument): Result => {
      stop.abort();
      return method(argument);
    };
  return Object.assign(items, {
    return: stopping(items.return.bind(items)),
    throw: stopping(items.throw.bind(items)),
  });
}
