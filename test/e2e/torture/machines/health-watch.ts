// Polls GET /health on every machine independently, so that an unresponsive gateway delays only its own responses.
import { setTimeout as sleep } from "node:timers/promises";
import type { Health, Servers } from "../../deploy/servers/servers.js";

/** Each request costs a process and a TLS handshake. */
const POLL_MS = 1_000;

export interface HealthSample {
  readonly host: string;
  readonly sentAtMs: number;
  readonly atMs: number;
  readonly health: Health;
}

export class HealthWatch {
  readonly samples: HealthSample[] = [];
  #isStopped = false;

  constructor(servers: Servers) {
    for (const host of servers.hosts) void this.#poll(servers, host);
  }

  /** The responses of a machine to the requests that were sent after the given time. */
  since(host: string, sinceMs: number): HealthSample[] {
    return this.samples.filter((sample) => sample.host === host && sample.sentAtMs >= sinceMs);
  }

  stop(): void {
    this.#isStopped = true;
  }

  async #poll(servers: Servers, host: string): Promise<void> {
    while (!this.#isStopped) {
      const sentAtMs = Date.now();
      const health = await servers.get<Health>(host, "/health").catch(() => undefined);
      if (health !== undefined) this.samples.push({ host, sentAtMs, atMs: Date.now(), health });
      await sleep(POLL_MS);
    }
  }
}

/** A gateway can also respond with an error, which has no verdict. */
export function saysYes({ health }: { readonly health: Partial<Health> }): boolean {
  return health.faultTolerance?.survivesMachineLoss === "yes";
}
