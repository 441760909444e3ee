// A client of GET /events or GET /overview that reconnects with its last event id, as browsers do.
import { setTimeout as sleep } from "node:timers/promises";
import { EventSourceParserStream } from "eventsource-parser/stream";
import type { Frame, OverviewEvent } from "../../src/contract/resources/overview.js";
import type { Fetch } from "../../src/security/tls/gateway-fetch.js";

export interface TaskChange {
  /** The event id, which is a position in the log. */
  readonly at: string;
  readonly id: string;
  readonly status: string;
}

export interface ClusterEvent {
  readonly term: number;
  readonly leader: { readonly id: string } | null;
  readonly members: readonly {
    readonly id: string;
    readonly role: string;
    readonly state: string;
  }[];
  readonly redis: { readonly connected: boolean };
}

export class EventClient {
  readonly #url: string;
  readonly #fetch: Fetch | Promise<Fetch>;
  readonly changes: TaskChange[] = [];
  readonly cluster: ClusterEvent[] = [];
  readonly frames: Frame[] = [];
  readonly meshEvents: OverviewEvent[] = [];
  /** Number of times that the stream was reset because the changes were no longer retained. */
  resets = 0;
  isOpen = false;
  readonly #closing = new AbortController();
  #lastId = "";

  /** @param fetchFunction the fetch to use if the gateway requires credentials */
  constructor(url: string, fetchFunction: Fetch | Promise<Fetch> = fetch) {
    this.#url = url;
    this.#fetch = fetchFunction;
    void this.#run();
  }

  close(): void {
    this.#closing.abort();
  }

  statusesOf(id: string): readonly string[] {
    return this.changes.filter((one) => one.id === id).map(({ status }) => status);
  }

  async #run(): Promise<void> {
    const { signal } = this.#closing;
    while (!signal.aborted) {
      await this.#connect(signal).catch(() => undefined);
      this.isOpen = false;
      await sleep(50, undefined, { signal }).catch(() => undefined);
    }
  }

  async #connect(signal: AbortSignal): Promise<void> {
    const headers = this.#lastId === "" ? {} : { "last-event-id": this.#lastId };
    const fetchFunction = await this.#fetch;
    const response = await fetchFunction(this.#url, { headers, signal });
    if (!response.ok || response.body === null) return;
    this.isOpen = true;
    const events = response.body
      .pipeThrough(new TextDecoderStream())
      .pipeThrough(new EventSourceParserStream());
    for await (const { id, event, data } of events) {
      this.#lastId = id ?? this.#lastId;
      if (event === "reset") this.resets += 1;
      if (event === "task")
        this.changes.push({ ...(JSON.parse(data) as TaskChange), at: this.#lastId });
      if (event === "frame") this.frames.push(JSON.parse(data) as Frame);
      if (event === "happening") this.meshEvents.push(JSON.parse(data) as OverviewEvent);
      if (event === "cluster") this.cluster.push(JSON.parse(data) as ClusterEvent);
    }
  }
}

/** Compares event ids by their position in the log. */
export function byPosition(a: string, b: string): number {
  const [indexA = 0, positionA = 0] = a.split("-").map(Number);
  const [indexB = 0, positionB = 0] = b.split("-").map(Number);
  return indexA - indexB || positionA - positionB;
}
