// Reads server-sent events across lost connections to the gateway.
import { setTimeout as sleep } from "node:timers/promises";
import type { EventSourceMessage } from "eventsource-parser";
import { exitLineOf } from "../../../tooling/exit.js";
import { paint, printError } from "../../terminal/output.js";

const RETRY_DELAY_MS = 1_000;

/**
 * @param connect receives the ID of the last event, if there was one
 * @param isFinal whether another connection would get the same error
 */
export async function* resumedEvents(
  connect: (lastId: string | undefined) => AsyncIterable<EventSourceMessage>,
  isFinal: (error: unknown) => boolean = () => false,
): AsyncIterable<EventSourceMessage> {
  let lastId: string | undefined;
  let hasStarted = false;
  for (;;) {
    try {
      for await (const message of connect(lastId)) {
        [lastId, hasStarted] = [message.id ?? lastId, true];
        yield message;
      }
    } catch (error) {
      const line = exitLineOf(error);
      // A request that failed before any event arrived would fail again.
      if (line === undefined || !hasStarted || isFinal(error)) throw error;
      printError(paint("red", line, process.stderr));
    }
    await sleep(RETRY_DELAY_MS);
  }
}
