// Formats server-sent events: one frame per change, with IDs from which a client can resume. See WHATWG HTML,
// "Server-sent events".
import { once } from "node:events";
import type { ServerResponse } from "node:http";
import type { WatchClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { EndedAttempt, WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import type { WatchPosition, WatchStep } from "../../rpc/calls/task-watch.js";
import { outcomeName, statusName } from "../../contract/resources/task.js";
import { CLUSTER_EVENT } from "../../contract/resources/cluster.js";
import { EVENT_HEARTBEAT_MS } from "./fixed-limits.js";
import { SAFE_HEADERS } from "./safe-headers.js";

/** How long a client waits before reconnecting. */
const CLIENT_RETRY_MS = 1_000;

/** Sent periodically, so that proxies and clients see that an idle stream is alive. */
const HEARTBEAT_FRAME = ": alive\n\n";

/** Formats one step of a watch. A step without changes only advances the client's last event ID. */
export function framesOf(step: WatchStep): string {
  if (step.kind === "reset") {
    const data = JSON.stringify({ oldestIndex: step.next.index });
    return `id: ${idBefore(step.next)}\nevent: reset\ndata: ${data}\n\n`;
  }
  return step.changes.map(changeFrame).join("") + `id: ${idBefore(step.next)}\n\n`;
}

/** Formats a cluster state. It has no ID, because a reconnecting client always gets the latest state. */
export function clusterFrame(state: WatchClusterResponse): string {
  return `event: cluster\ndata: ${JSON.stringify(CLUSTER_EVENT.value(state))}\n\n`;
}

function changeFrame(change: WatchTasksResponse): string {
  const data = JSON.stringify({
    id: change.id,
    type: change.type,
    queue: change.queue,
    status: statusName[change.status],
    attempt: change.attempt === 0 ? null : change.attempt,
    workerId: change.workerId === "" ? null : change.workerId,
    at: new Date(change.atMs).toISOString(),
    index: change.index,
    ended: change.ended && finishedAttemptJson(change.ended),
  });
  return `id: ${change.index}-${change.position}\nevent: task\ndata: ${data}\n\n`;
}

function finishedAttemptJson({ attempt, outcome, error }: EndedAttempt): object {
  return { attempt, outcome: outcomeName[outcome], error: error === "" ? null : error };
}

/** The ID of the last event before a position. */
function idBefore({ index, position }: WatchPosition): string {
  return position === 0 ? String(Math.max(0, index - 1)) : `${index}-${position - 1}`;
}

// One client's event stream. For a client that does not read, nothing is buffered beyond the socket's buffer
// and the latest cluster state.

const HEADERS = {
  "content-type": "text/event-stream; charset=utf-8",
  "cache-control": "no-store",
  ...SAFE_HEADERS,
  // Disables buffering in proxies such as nginx.
  "x-accel-buffering": "no",
} as const;

export class EventWriter {
  readonly #response: ServerResponse;
  readonly #heartbeat: NodeJS.Timeout;
  #pendingFrame: string | undefined;

  /** Starts the response. */
  constructor(response: ServerResponse) {
    this.#response = response;
    response.writeHead(200, HEADERS);
    response.write(`retry: ${CLIENT_RETRY_MS}\n\n`);
    response.on("drain", () => this.#flushPending());
    this.#heartbeat = setInterval(() => {
      // Heartbeats respect backpressure, as events do.
      if (!response.writableNeedDrain) response.write(HEARTBEAT_FRAME);
    }, EVENT_HEARTBEAT_MS);
  }

  /** Writes the frames without dropping any. Resolves once the socket can take more. */
  async write(frames: string, signal: AbortSignal): Promise<void> {
    if (!this.#response.write(frames)) await once(this.#response, "drain", { signal });
  }

  /** Writes the frame when the socket can take it. Until then, a newer frame replaces it. */
  writeLatest(frame: string): void {
    this.#pendingFrame = frame;
    if (!this.#response.writableNeedDrain) this.#flushPending();
  }

  /** Ends the response and drops any pending frame. */
  end(): void {
    clearInterval(this.#heartbeat);
    this.#pendingFrame = undefined;
    this.#response.end();
  }

  #flushPending(): void {
    if (this.#pendingFrame !== undefined) this.#response.write(this.#pendingFrame);
    this.#pendingFrame = undefined;
  }
}
