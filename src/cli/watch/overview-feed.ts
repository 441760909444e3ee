// Follows a gateway's `GET /overview` stream and reports when the data is stale.
import { setTimeout as sleep } from "node:timers/promises";
import { eventsOf, type GatewayClient } from "../../tooling/gateway-client.js";
import { reasonLineOf } from "../../tooling/exit.js";
import { type MeshFrame, type MeshEvent, parseWith } from "./overview-schema.js";
import * as schemas from "./overview-schema.js";

const RETRY_MS = 1_000;
/** A frame arrives at least every 5 s. */
const SILENCE_TIMEOUT_MS = 8_000;
/** No view shows more events than this. */
const MAX_EVENTS = 200;

/** Describes why and since when the data is stale. */
export interface Outage {
  readonly sinceMs: number;
  readonly reason: string;
}

export class OverviewFeed {
  readonly #gateway: GatewayClient;
  readonly #onUpdate: () => void;
  /** The latest frame. Undefined before the first. */
  frame: MeshFrame | undefined;
  /** Recent mesh events, oldest first. */
  events: readonly MeshEvent[] = [];
  /** Monotonic, because the wall clock can be adjusted. */
  #receivedAtMs = performance.now();
  #problem: string | undefined;

  /** @param onUpdate called after each update */
  constructor(gateway: GatewayClient, onUpdate: () => void = () => undefined) {
    this.#gateway = gateway;
    this.#onUpdate = onUpdate;
  }

  /** Undefined while the data is current. */
  get outage(): Outage | undefined {
    const silentMs = performance.now() - this.#receivedAtMs;
    const silence =
      silentMs > SILENCE_TIMEOUT_MS ? `${this.#gateway.url} is not responding` : undefined;
    const reason = this.#problem ?? silence;
    return reason === undefined ? undefined : { sinceMs: Date.now() - silentMs, reason };
  }

  /** Follows the stream until `signal` is aborted, reconnecting after failures. */
  async follow(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await this.#followOnce(signal);
        this.#problem ??= `${this.#gateway.url} closed the connection`;
      } catch (error) {
        this.#problem = reasonLineOf(error);
      }
      this.#onUpdate();
      await sleep(RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #followOnce(signal: AbortSignal): Promise<void> {
    const headers = { accept: "application/json" };
    const overview = parseWith(
      schemas.overview,
      await this.#gateway.call("/overview", { headers }),
    );
    // Replace the events, because this may be a different or restarted gateway.
    this.events = overview.happenings.slice(-MAX_EVENTS);
    this.#receive(overview.frame);
    for await (const { event, data } of eventsOf(this.#gateway, "/overview", overview.frame.id)) {
      if (signal.aborted) return;
      if (event === "frame") this.#receive(parseWith(schemas.frame, JSON.parse(data)));
      if (event === "happening") {
        const received = parseWith(schemas.meshEvent, JSON.parse(data));
        this.events = [...this.events, received].slice(-MAX_EVENTS);
        this.#receive(this.frame);
      }
    }
  }

  #receive(frame: MeshFrame | undefined): void {
    this.frame = frame;
    this.#receivedAtMs = performance.now();
    this.#problem = undefined;
    this.#onUpdate();
  }
}
