// A solution of the service discovery project: every heartbeat is a full registration.
import type { Host } from "../interfaces/host.js";
import type { MemberHost, Message } from "../interfaces/registry.js";

const HEARTBEAT_INTERVAL_MS = 1_000;
const TIME_TO_LIVE_MS = 5_000;

export class Member {
  constructor(readonly host: MemberHost) {}

  start(): void {
    this.onTimer();
  }

  onTimer(): void {
    this.host.send("registry", { type: "heartbeat", address: this.host.address });
    this.host.setTimer("heartbeat", HEARTBEAT_INTERVAL_MS);
  }
}

export class Registry {
  readonly #addresses = new Map<string, string>();

  constructor(readonly host: Host) {}

  onMessage(from: string, message: Message): void {
    this.#addresses.set(from, message.address);
    this.host.setTimer(from, TIME_TO_LIVE_MS);
  }

  onTimer(member: string): void {
    this.#addresses.delete(member);
  }

  lookup(): Record<string, string> {
    return Object.fromEntries(this.#addresses);
  }
}
