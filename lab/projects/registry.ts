// Checks the service discovery project: three members and a registry, under crashes and outages.
import { Prng } from "../../test/simulation/raft/prng.js";
import { PropertyViolation } from "../check/properties.js";
import { type Run, seeds } from "../check/run.js";
import type { Host } from "../interfaces/host.js";
import type { Member, MemberHost, Registry } from "../interfaces/registry.js";
import { expectValue, isObject, show } from "../simulator/describe.js";
import { SimProcess } from "../simulator/process.js";
import { type Action, oneOf, type World, worldRun } from "../simulator/world.js";

interface RegistryCode {
  readonly Member: new (host: MemberHost) => Member;
  readonly Registry: new (host: Host) => Registry;
}

const REGISTRY = "registry";
const MEMBERS = ["n1", "n2", "n3"] as const;
const LISTED_WITHIN_MS = 3_000;
const EXPIRED_WITHIN_MS = 6_000;
const MAX_BRIEF_OUTAGE_MS = 2_000;
const MAX_MESSAGES_PER_SECOND = 4;
const POLL_INTERVAL_MS = 100;

export function runs(code: RegistryCode): Run[] {
  return seeds(1, 40).map((seed) => {
    const prng = new Prng(seed);
    const plan = Array.from({ length: 8 }, (): Action<Scene> => {
      const id = oneOf(prng, MEMBERS);
      const pauseMs = LISTED_WITHIN_MS + prng.between(200, 2_000);
      const durationMs = prng.between(200, 2 * EXPIRED_WITHIN_MS);
      const fault = oneOf<Action<Scene>>(prng, [
        (scene) => scene.members[id].process.crashFor(durationMs),
        (scene) => scene.registry.crashFor(durationMs),
        (scene) => scene.members[id].disconnectFor(MAX_BRIEF_OUTAGE_MS),
        (scene) => scene.members[id].disconnectFor(durationMs),
      ]);
      return (scene) => {
        scene.world.wait(pauseMs);
        fault(scene);
      };
    });
    return worldRun(seed, (world) => new Scene(world, code), plan);
  });
}

class SimMember {
  readonly process: SimProcess<Member>;
  address = "";
  /** The end of the last long outage, during which the registry may drop it. */
  connectedAtMs = 0;

  constructor(
    id: string,
    readonly world: World,
    code: RegistryCode,
  ) {
    let port = 7_000;
    this.process = new SimProcess(id, world, {
      create: (host) => {
        this.address = `10.0.0.${id.slice(1)}:${port++}`;
        return new code.Member({ ...host, address: this.address });
      },
      view: () => ({ state: this.address }),
      maxMessagesPerSecond: MAX_MESSAGES_PER_SECOND,
    });
  }

  disconnectFor(durationMs: number): void {
    if (durationMs > MAX_BRIEF_OUTAGE_MS) this.connectedAtMs = this.world.nowMs + durationMs;
    this.world.whileCut(this.process.id, [REGISTRY], () => this.world.wait(durationMs));
  }
}

class Scene {
  readonly registry: SimProcess<Registry>;
  readonly members: Record<(typeof MEMBERS)[number], SimMember>;
  #listing = "nothing";

  constructor(
    readonly world: World,
    code: RegistryCode,
  ) {
    this.registry = new SimProcess(REGISTRY, world, {
      create: (host) => new code.Registry(host),
      view: () => ({ state: this.registry.isUp ? `lists ${this.#listing}` : "" }),
      maxMessagesPerSecond: MAX_MESSAGES_PER_SECOND * MEMBERS.length,
    });
    const member = (id: string): SimMember => new SimMember(id, world, code);
    this.members = { n1: member("n1"), n2: member("n2"), n3: member("n3") };
    this.registry.start();
    for (const id of MEMBERS) this.members[id].process.start();
    world.every(POLL_INTERVAL_MS, () => this.#poll());
  }

  finish(): void {
    this.world.wait(2 * EXPIRED_WITHIN_MS);
  }

  #poll(): void {
    if (!this.registry.isUp) return;
    const listed: unknown = this.registry.call("lookup", (registry) => registry.lookup());
    expectValue(
      isObject(listed) &&
        !(listed instanceof Map) &&
        Object.keys(listed).every((id) => id in this.members),
      "the result of lookup",
      listed,
      "a plain object of addresses by member ID",
    );
    const listing =
      Object.entries(listed)
        .map(([id, address]) => `${id}=${String(address)}`)
        .sort()
        .join(" ") || "nothing";
    if (listing !== this.#listing) {
      this.#listing = listing;
      this.world.recorder.add("event", REGISTRY, `lists ${listing}`);
    }
    for (const id of MEMBERS) this.#checkRecord(this.members[id], listed[id]);
  }

  #checkRecord({ process, address, connectedAtMs }: SimMember, listed: unknown): void {
    const { id, isUp, ageMs } = process;
    if (!isUp && listed !== undefined && ageMs > EXPIRED_WITHIN_MS) {
      const detail = `${id} crashed ${ageMs} ms ago, but the registry still sends clients to it`;
      throw new PropertyViolation("expiry", detail);
    }
    const reachableMs = Math.min(ageMs, this.registry.ageMs, this.world.nowMs - connectedAtMs);
    if (!isUp || listed === address || reachableMs <= LISTED_WITHIN_MS) return;
    const problem = listed === undefined ? "does not list it" : `sends clients to ${show(listed)}`;
    throw new PropertyViolation(
      "discovery",
      `${id} has run at ${address} for ${ageMs} ms, but the registry ${problem}`,
    );
  }
}
