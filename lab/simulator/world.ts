// The time, network and processes of a project's simulation, on the Raft simulator's event queue and network.
import { EventQueue, US_PER_MS } from "../../test/simulation/raft/event-queue.js";
import {
  HEALTHY_NETWORK,
  Network,
  type NetworkConditions,
} from "../../test/simulation/raft/network.js";
import { Prng } from "../../test/simulation/raft/prng.js";
import type { Recorder } from "../check/recorder.js";
import { planRun, type Run } from "../check/run.js";
import type { NodeView } from "../check/verdict.js";
import { describeMessage } from "./describe.js";

/** A message takes about 5 ms, and at most 43 ms. */
export const RELIABLE_NETWORK: NetworkConditions = {
  ...HEALTHY_NETWORK,
  minDelayUs: 3 * US_PER_MS,
  meanJitterUs: 2 * US_PER_MS,
};

export interface Endpoint {
  receive(from: string, json: string): void;
  view(): NodeView;
}

/** One step of a plan, such as a fault. */
export type Action<Scene> = (scene: Scene) => void;

/** A run that sets up a scene, performs the plan's actions in order, and lets the scene finish. */
export function worldRun<Scene extends { finish(): void }>(
  seed: number,
  createScene: (world: World) => Scene,
  plan: readonly Action<Scene>[],
): Run {
  return planRun(plan, (actions, recorder) => {
    const scene = createScene(new World(seed, recorder));
    for (const action of actions) action(scene);
    scene.finish();
  });
}

/** A random element of a list that is not empty. */
export function oneOf<Item>(prng: Prng, items: readonly Item[]): Item {
  return items[prng.below(items.length)] as Item;
}

export class World {
  readonly prng: Prng;
  readonly network: Network<string>;
  readonly endpoints = new Map<string, Endpoint>();
  readonly #events = new EventQueue();
  /** The deliveries that wait on each stalled link. */
  readonly #stalled = new Map<string, (() => void)[]>();

  constructor(
    seed: number,
    readonly recorder: Recorder,
  ) {
    this.prng = new Prng(seed);
    this.network = new Network(this.#events, this.prng.fork("network"), (from, to, json) => {
      const deliver = (): void => this.endpoints.get(to)?.receive(from, json);
      const waiting = this.#stalled.size === 0 ? undefined : this.#stalled.get(`${from} ${to}`);
      if (waiting === undefined) deliver();
      else waiting.push(deliver);
    });
    this.network.conditions = RELIABLE_NETWORK;
    recorder.subject = { nowMs: () => this.nowMs, views: () => this.#views() };
  }

  get nowMs(): number {
    return this.#events.now / US_PER_MS;
  }

  after(delayMs: number, action: () => void): void {
    this.#events.after(Math.ceil(delayMs * US_PER_MS), action);
  }

  every(intervalMs: number, action: () => void): void {
    this.#events.every(intervalMs * US_PER_MS, action);
  }

  wait(durationMs: number): void {
    this.waitUntil(() => false, durationMs);
  }

  /** Returns false on a timeout. */
  waitUntil(condition: () => boolean, timeoutMs: number): boolean {
    const deadlineUs = this.#events.now + timeoutMs * US_PER_MS;
    while (!condition()) if (!this.#events.runNext(deadlineUs)) return false;
    return true;
  }

  send(from: string, to: string, json: string): void {
    const { lost } = this.network.counts;
    this.network.send(from, to, json);
    if (this.network.counts.lost > lost)
      this.recorder.add("lost", to, () => describeMessage(json), from);
  }

  /** Disconnects a node from others while `action` runs. */
  whileCut(node: string, others: readonly string[], action: () => void): void {
    const repair = this.network.separate([node], others);
    this.recorder.add("fault", node, `is disconnected from ${others.join(", ")}`);
    action();
    repair();
    this.recorder.add("fault", node, "is reconnected");
  }

  /** Delays the messages in one direction until `release`. */
  stall(from: string, to: string): void {
    if (from === to || this.#stalled.has(`${from} ${to}`)) return;
    this.#stalled.set(`${from} ${to}`, []);
    this.recorder.add("fault", "", `messages from ${from} to ${to} are delayed`);
  }

  /** Delivers the delayed messages. A slow link can also reorder them. */
  release(order: "in order" | "in reverse order" = "in order"): void {
    const deliveries = [...this.#stalled.values()].flat();
    if (deliveries.length > 0)
      this.recorder.add("fault", "", `the delayed messages arrive ${order}`);
    this.#stalled.clear();
    for (const deliver of order === "in order" ? deliveries : deliveries.reverse()) deliver();
  }

  #views(): NodeView[] {
    const ids = [...this.endpoints.keys()];
    return [...this.endpoints].map(([id, endpoint]) => ({
      ...endpoint.view(),
      cutFrom: ids.filter((other) => this.network.isCut(id, other)),
    }));
  }
}
