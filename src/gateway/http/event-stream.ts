// Responses that are streams of server-sent events. A client that does not read is disconnected, and resumes at its
// last event ID.
import type { ServerResponse } from "node:http";
import type { FastifyReply, RouteShorthandOptions } from "fastify";
import { EVENT_HEARTBEAT_MS } from "./fixed-limits.js";
import { problemBody, retryAfterSeconds } from "./problem.js";
import { clientOf } from "./request-auth.js";
import { SAFE_HEADERS } from "./safe-headers.js";
import type { StreamBudget } from "./stream-budget.js";
import { toProblem } from "./to-problem.js";

/** How long a client waits before reconnecting. */
const CLIENT_RETRY_MS = 1_000;

/** Sent periodically, so that proxies and clients see that an idle stream is alive. */
const HEARTBEAT_FRAME = ": alive\n\n";

const HEADERS = {
  "content-type": "text/event-stream; charset=utf-8",
  "cache-control": "no-store",
  ...SAFE_HEADERS,
  // Disables buffering in proxies such as nginx.
  "x-accel-buffering": "no",
} as const;

/** The options of every route that responds with an event stream. */
export const EVENT_STREAM_ROUTE = {
  // A HEAD request would never finish.
  exposeHeadRoute: false,
  // An EventSource gives up permanently on any status but 200, so a temporary problem is sent as an event.
  errorHandler(error, request, reply) {
    const problem = toProblem(error);
    const seconds = retryAfterSeconds(problem);
    if (request.headers.accept !== "text/event-stream" || seconds === undefined) throw error;
    const data = JSON.stringify(problemBody(problem));
    reply.headers(HEADERS).send(`retry: ${seconds * 1_000}\nevent: unavailable\ndata: ${data}\n\n`);
  },
} satisfies RouteShorthandOptions;

/** One client's event stream. */
export class EventWriter {
  readonly #response: ServerResponse;
  readonly #client: string;
  readonly #budget: StreamBudget;
  readonly #signal: AbortSignal;
  readonly #heartbeat: NodeJS.Timeout;
  /** Each completes one write that the socket has not taken yet. */
  readonly #unsent = new Set<() => void>();
  #latestFrame: string | undefined;

  /**
   * Starts the response.
   * @param signal aborts when the client disconnects or the gateway stops
   */
  constructor(reply: FastifyReply, budget: StreamBudget, signal: AbortSignal) {
    const response = reply.hijack().raw;
    this.#response = response;
    this.#client = clientOf(reply.request);
    this.#budget = budget;
    this.#signal = signal;
    response.writeHead(200, HEADERS);
    response.write(`retry: ${CLIENT_RETRY_MS}\n\n`);
    // Node.js restarts this timer whenever the client has read a part of a write.
    response.setTimeout(budget.stallMs, () => {
      if (this.#unsent.size > 0) response.destroy();
    });
    signal.addEventListener("abort", () => {
      for (const complete of this.#unsent) complete();
    });
    this.#heartbeat = setInterval(() => {
      if (this.#unsent.size === 0) void this.write(HEARTBEAT_FRAME);
    }, EVENT_HEARTBEAT_MS);
  }

  /** Resolves once the socket has taken the frames, or the signal has aborted. */
  write(frames: string): Promise<void> {
    if (this.#signal.aborted) return Promise.resolve();
    const bytes = Buffer.from(frames);
    const { promise, resolve } = Promise.withResolvers<void>();
    const release = this.#budget.hold(this.#client, bytes.length, () => this.#response.destroy());
    const complete = (): void => {
      this.#unsent.delete(complete);
      release();
      resolve();
      this.#flushLatest();
    };
    this.#unsent.add(complete);
    this.#response.write(bytes, complete);
    return promise;
  }

  /** Writes the frame once the socket has taken all earlier ones. Until then, a newer frame replaces it. */
  writeLatest(frame: string): void {
    this.#latestFrame = frame;
    this.#flushLatest();
  }

  /** Ends the response and drops any frame that waits in `writeLatest`. */
  end(): void {
    clearInterval(this.#heartbeat);
    this.#latestFrame = undefined;
    this.#response.end();
  }

  #flushLatest(): void {
    const frame = this.#latestFrame;
    if (frame === undefined || this.#unsent.size > 0) return;
    this.#latestFrame = undefined;
    void this.write(frame);
  }
}
