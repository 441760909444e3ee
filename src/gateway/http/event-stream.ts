// Server-sent events as text: a frame for each change, and ids from which a client can go on.
// Source: WHATWG HTML, "Server-sent events".
import { once } from "node:events";
import type { ServerResponse } from "node:http";
import type { WatchClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { EndedAttempt, WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import type { WatchPosition, WatchStep } from "../../rpc/calls/task-watch.js";
import { outcomeName, statusName } from "../../contract/resources/task.js";
import { CLUSTER_EVENT } from "../../contract/resources/cluster.js";
import { EVENT_HEARTBEAT_MS } from "./fixed-limits.js";
import { SAFE_HEADERS } from "./safe-headers.js";

/** Wait before a client connects again, in milliseconds. */
const CLIENT_RETRY_MS = 1_000;

/** The text with which a stream begins. */
function openingFrame(): string {
  return `retry: ${CLIENT_RETRY_MS}\n\n`;
}

/** Sent where nothing happens, so that proxies and clients see that the stream lives. */
function heartbeatFrame(): string {
  return ": alive\n\n";
}

/** The text of one step. Without a change it moves the client's last event id alone. */
export function framesOf(step: WatchStep): string {
  if (step.kind === "reset") {
    const data = JSON.stringify({ oldestIndex: step.next.index });
    return `id: ${idBefore(step.next)}\nevent: reset\ndata: ${data}\n\n`;
  }
  return step.changes.map(changeFrame).join("") + `id: ${idBefore(step.next)}\n\n`;
}

/** The text of a state of the mesh. It has no id: who comes back is told the newest anyhow. */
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
    ended: change.ended && endView(change.ended),
  });
  return `id: ${change.index}-${change.position}\nevent: task\ndata: ${data}\n\n`;
}

function endView({ attempt, outcome, error }: EndedAttempt): object {
  return { attempt, outcome: outcomeName[outcome], error: error === "" ? null : error };
}

/** The id of the last event before a place. */
function idBefore({ index, position }: WatchPosition): string {
  return position === 0 ? String(Math.max(0, index - 1)) : `${index}-${position - 1}`;
}

// One client's stream of server-sent events: nothing is buffered for a client that does not read,
// beyond what its socket takes and the newest state of the mesh.

const HEADERS = {
  "content-type": "text/event-stream; charset=utf-8",
  "cache-control": "no-store",
  ...SAFE_HEADERS,
  // Asks a proxy such as nginx not to hold events back.
  "x-accel-buffering": "no",
} as const;

export class EventWriter {
  readonly #response: ServerResponse;
  readonly #heartbeat: NodeJS.Timeout;
  #newest: string | undefined;

  /** Begins the answer. */
  constructor(response: ServerResponse) {
    this.#response = response;
    response.writeHead(200, HEADERS);
    response.write(openingFrame());
    response.on("drain", () => this.#writeNewest());
    this.#heartbeat = setInterval(() => {
      // Heartbeats wait for a client that does not read, as events do.
      if (!response.writableNeedDrain) response.write(heartbeatFrame());
    }, EVENT_HEARTBEAT_MS);
  }

  /** Writes every one of these; resolves once the client has taken enough of what was written. */
  async write(frames: string, signal: AbortSignal): Promise<void> {
    if (!this.#response.write(frames)) await once(this.#response, "drain", { signal });
  }

  /** Writes it as soon as the client reads; a newer one takes its place until then. */
  offer(frame: string): void {
    this.#newest = frame;
    if (!this.#response.writableNeedDrain) this.#writeNewest();
  }

  /** Ends the response; what was not written yet is dropped. */
  end(): void {
    clearInterval(this.#heartbeat);
    this.#newest = undefined;
    this.#response.end();
  }

  #writeNewest(): void {
    if (this.#newest !== undefined) this.#response.write(this.#newest);
    this.#newest = undefined;
  }
}
