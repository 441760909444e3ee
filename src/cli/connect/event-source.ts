// Reads server-sent events of a gateway.
import { type EventSourceMessage, EventSourceParserStream } from "eventsource-parser/stream";
import { ExitError } from "../exit.js";
import { type GatewayClient, gatewayProblem, noGateway } from "./gateway-client.js";

/** No frame at all for so long, where a heartbeat comes every 15 s: the connection is dead. */
const SILENCE_MS = 40_000;
/** Of one event, in characters. The largest is a frame of a mesh of many nodes, with a link for each pair. */
const MAX_EVENT_LENGTH = 67_108_864;

/**
 * The events of a gateway until their stream ends.
 *
 * @param path with its query
 * @param lastEventId where to go on; "" for the first time
 * @throws ExitError where the gateway refuses, cannot be reached or falls silent
 */
export async function* eventsOf(
  gateway: Pick<GatewayClient, "url" | "fetch">,
  path: string,
  lastEventId: string,
): AsyncIterable<EventSourceMessage> {
  const silence = new AbortController();
  const timer = setTimeout(() => silence.abort(), SILENCE_MS);
  try {
    const headers = lastEventId === "" ? {} : { "last-event-id": lastEventId };
    const response = await gateway.fetch(`${gateway.url}${path}`, {
      headers,
      signal: silence.signal,
    });
    if (!response.ok || response.body === null) throw await gatewayProblem(response);
    const heard = new TransformStream<Uint8Array, Uint8Array>({
      transform(chunk, out) {
        timer.refresh();
        out.enqueue(chunk);
      },
    });
    const events = response.body
      .pipeThrough(heard)
      .pipeThrough(new TextDecoderStream())
      .pipeThrough(new EventSourceParserStream({ maxBufferSize: MAX_EVENT_LENGTH }));
    for await (const event of events) yield event;
  } catch (error) {
    if (error instanceof ExitError) throw error;
    throw noGateway(gateway.url, error);
  } finally {
    clearTimeout(timer);
    silence.abort();
  }
}
