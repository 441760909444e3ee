// Follows a gateway's `GET /overview` stream and reports when the data is stale.
import { setTimeout as sleep } from "node:timers/promises";
import { eventsOf, type GatewayClient } from "../connect/gateway-client.js";
import { reasonLineOf } from "../exit.js";
import {
  type MeshFrame,
  type MeshHappening,
  parseFrame,
  parseHappening,
  parseOverview,
} from "./mesh-sight.js";

const RETRY_MS = 1_000;
/** A frame arrives at least every 5 s. */
const SILENCE_MS = 8_000;
/** No view shows more events than this. */
const MAX_NODE_EVENTS = 200;

/** Describes why and since when the data is stale. */
export interface Outage {
  readonly sinceMs: number;
  readonly reason: string;
}

export class OverviewFeed {
  readonly #gateway: GatewayClient;
  readonly #onNews: () => void;
  #frame: MeshFrame | undefined;
  #happenings: readonly MeshHappening[] = [];
  /** Monotonic, because the wall clock can be adjusted. */
  #heardAtMs = performance.now();
  #trouble: string | undefined;

  /** @param onNews called after each update */
  constructor(gateway: GatewayClient, onNews: () => void = () => undefined) {
    this.#gateway = gateway;
    this.#onNews = onNews;
  }

  /** The latest frame. Undefined before the first. */
  get frame(): MeshFrame | undefined {
    return this.#frame;
  }

  /** Recent mesh events, oldest first. */
  get happenings(): readonly MeshHappening[] {
    return this.#happenings;
  }

  /** Undefined while the data is current. */
  get outage(): Outage | undefined {
    const silentMs = performance.now() - this.#heardAtMs;
    const silence = silentMs > SILENCE_MS ? `${this.#gateway.url} is not responding` : undefined;
    const reason = this.#trouble ?? silence;
    return reason === undefined ? undefined : { sinceMs: Date.now() - silentMs, reason };
  }

  /** Follows the stream until `signal` is aborted, reconnecting after failures. */
  async follow(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await this.#followOnce(signal);
        this.#trouble ??= `${this.#gateway.url} closed the connection`;
      } catch (error) {
        this.#trouble = reasonLineOf(error);
      }
      this.#onNews();
      await sleep(RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #followOnce(signal: AbortSignal): Promise<void> {
    const headers = { accept: "application/json" };
    const answer = parseOverview(await this.#gateway.call("/overview", { headers }));
    // Replace the events, because this may be a different or restarted gateway.
    this.#happenings = answer.happenings.slice(-MAX_NODE_EVENTS);
    this.#hear(answer.frame);
    for await (const { event, data } of eventsOf(this.#gateway, "/overview", answer.frame.id)) {
      if (signal.aborted) return;
      if (event === "frame") this.#hear(parseFrame(data));
      if (event === "happening") {
        this.#happenings = [...this.#happenings, parseHappening(data)].slice(-MAX_NODE_EVENTS);
        this.#hear(this.#frame);
      }
    }
  }

  #hear(frame: MeshFrame | undefined): void {
    this.#frame = frame;
    this.#heardAtMs = performance.now();
    this.#trouble = undefined;
    this.#onNews();
  }
}
