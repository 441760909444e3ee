// Follows `GET /overview` of a gateway for as long as it is wanted, and says when what it knows is old.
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
/** A frame comes every 5 s at least. */
const SILENCE_MS = 8_000;
/** More are not shown anywhere. */
const MAX_NODE_EVENTS = 200;

/** What is known is not how it is now. */
export interface Outage {
  readonly sinceMs: number;
  readonly reason: string;
}

export class OverviewFeed {
  readonly #gateway: GatewayClient;
  readonly #onNews: () => void;
  #frame: MeshFrame | undefined;
  #happenings: readonly MeshHappening[] = [];
  /** Monotonic: somebody may set the other clock. */
  #heardAtMs = performance.now();
  #trouble: string | undefined;

  /** @param onNews called after each change of what this knows */
  constructor(gateway: GatewayClient, onNews: () => void = () => undefined) {
    this.#gateway = gateway;
    this.#onNews = onNews;
  }

  /** The newest one; undefined before there was any. */
  get frame(): MeshFrame | undefined {
    return this.#frame;
  }

  /** The last changes of the mesh, the oldest first. */
  get happenings(): readonly MeshHappening[] {
    return this.#happenings;
  }

  /** Undefined while the gateway tells how it is now. */
  get outage(): Outage | undefined {
    const silentMs = performance.now() - this.#heardAtMs;
    const silence = silentMs > SILENCE_MS ? `${this.#gateway.url} is not responding` : undefined;
    const reason = this.#trouble ?? silence;
    return reason === undefined ? undefined : { sinceMs: Date.now() - silentMs, reason };
  }

  /** Follows until `signal` is aborted; a gateway that goes away is asked again and again. */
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
    // Another gateway, or the same one started anew, tells all that it knows.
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
