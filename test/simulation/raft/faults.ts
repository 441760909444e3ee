// Injects a seed's faults into a cluster, each on its own timer, until `stop` is called.
import type { Cluster } from "./cluster.js";
import type { EventQueue } from "./event-queue.js";
import { US_PER_MS } from "./event-queue.js";
import type { SimNode } from "./node.js";
import type { Prng } from "./prng.js";
import type { Recurring, Swarm } from "./swarm.js";
import { isLinkDown, SHAPES } from "./topology.js";
import type { Trace } from "./trace.js";

const FLAP_MEAN_US = 40 * US_PER_MS;
const REJECTION_MEAN_US = 20 * US_PER_MS;

export class Faults {
  readonly #events: EventQueue;
  readonly #prng: Prng;
  readonly #cluster: Cluster;
  readonly #trace: Trace;
  #isStopped = false;
  readonly #repairs = new Set<() => void>();

  constructor(events: EventQueue, prng: Prng, cluster: Cluster, trace: Trace) {
    this.#events = events;
    this.#prng = prng;
    this.#cluster = cluster;
    this.#trace = trace;
  }

  start(swarm: Swarm): void {
    this.#recur(swarm.crashes, (durationUs) => this.#crash(durationUs, swarm.reportsCrashes));
    this.#recur(swarm.blackouts, (durationUs) => this.#blackout(durationUs));
    this.#recur(swarm.pauses, (durationUs) => this.#pause(durationUs));
    this.#recur(swarm.partitions, (durationUs) => this.#partition(durationUs));
    this.#recur(swarm.oneWayCuts, (durationUs) => this.#cutOneWay(durationUs));
    this.#recur(swarm.flapping, (durationUs) => this.#flap(durationUs));
    this.#cluster.network.recordsPackets = swarm.replayEveryUs !== undefined;
    this.#every(swarm.replayEveryUs, () => this.#cluster.network.replay());
    this.#every(swarm.bitRotEveryUs, () => this.#corruptRecord());
    this.#every(swarm.randomCallEveryUs, () => this.#makeRandomCall());
    if (swarm.maxClockSkew > 1) {
      for (const node of this.#cluster.nodes) {
        const skew = 1 + this.#prng.float() * (swarm.maxClockSkew - 1);
        node.clockRate = this.#prng.chance(0.5) ? skew : 1 / skew;
      }
    }
  }

  /** Stops injecting faults and restores all links. */
  stop(): void {
    this.#isStopped = true;
    for (const repair of this.#repairs) repair();
    this.#repairs.clear();
  }

  #recur(recurring: Recurring | undefined, inject: (durationUs: number) => void): void {
    this.#every(recurring?.meanEveryUs, () => {
      inject(this.#prng.exponential(recurring?.meanDurationUs ?? 0));
    });
  }

  #every(meanEveryUs: number | undefined, inject: () => void): void {
    if (meanEveryUs === undefined) return;
    this.#events.after(this.#prng.exponential(meanEveryUs), () => {
      if (this.#isStopped) return;
      inject();
      this.#every(meanEveryUs, inject);
    });
  }

  #pickNode(): SimNode | undefined {
    // Prefers the leader, because faults there are the most disruptive.
    return (
      (this.#prng.chance(0.3) ? this.#cluster.leader() : undefined) ??
      this.#prng.pick(this.#cluster.nodes)
    );
  }

  #crash(durationUs: number, notifiesPeers: boolean): void {
    const node = this.#pickNode();
    if (node === undefined) return;
    node.crash("a fault");
    this.#events.after(durationUs, () => node.start());
    if (notifiesPeers) this.#reportCrashToPeers(node);
  }

  /** Simulates connections that are refused after a process dies. The reports may be delayed. */
  #reportCrashToPeers(crashed: SimNode): void {
    for (const node of this.#cluster.nodes) {
      if (node === crashed) continue;
      this.#events.after(this.#prng.exponential(REJECTION_MEAN_US), () => {
        node.call((core) => core.reportExited(crashed.id));
      });
    }
  }

  #blackout(durationUs: number): void {
    for (const node of this.#cluster.nodes) {
      node.crash("a blackout");
      this.#events.after(durationUs * (0.5 + this.#prng.float()), () => node.start());
    }
  }

  #pause(durationUs: number): void {
    const node = this.#pickNode();
    if (node === undefined) return;
    this.#trace.log(node.id, () => "is paused");
    node.pause();
    this.#events.after(durationUs, () => {
      this.#trace.log(node.id, () => "resumes");
      node.resume();
    });
  }

  /** Creates a full or partial partition. The leader is often the shape's first node. */
  #partition(durationUs: number): void {
    const first = this.#pickNode();
    const others = this.#prng.shuffled(this.#cluster.nodes.filter((node) => node !== first));
    const nodes = first === undefined ? others : [first, ...others];
    const shape = this.#prng.pick(SHAPES) ?? "alone";
    this.#trace.log("net", () => `${shape}: ${nodes.map(({ id }) => id).join(" ")}`);
    for (const [left, from] of nodes.entries()) {
      for (const [right, to] of nodes.entries()) {
        if (left !== right && isLinkDown(shape, left, right, nodes.length)) {
          this.#cut(from, to, durationUs);
        }
      }
    }
  }

  #cutOneWay(durationUs: number): void {
    const [from, to] = this.#prng.shuffled(this.#cluster.nodes);
    if (from === undefined || to === undefined) return;
    this.#trace.log("net", () => `cut one way: ${from.id} to ${to.id}`);
    this.#cut(from, to, durationUs);
  }

  #flap(durationUs: number): void {
    const node = this.#pickNode();
    if (node === undefined) return;
    this.#trace.log("net", () => `${node.id} flaps`);
    const until = this.#events.now + durationUs;
    const flap = (): void => {
      if (this.#isStopped || this.#events.now >= until) return;
      const downUs = this.#prng.exponential(FLAP_MEAN_US);
      for (const other of this.#cluster.nodes) {
        if (other === node) continue;
        this.#cut(node, other, downUs);
        this.#cut(other, node, downUs);
      }
      this.#events.after(downUs + this.#prng.exponential(FLAP_MEAN_US), flap);
    };
    flap();
  }

  #cut(from: SimNode, to: SimNode, durationUs: number): void {
    const restore = this.#cluster.network.cut(from.id, to.id);
    this.#repairs.add(restore);
    this.#events.after(durationUs, () => {
      restore();
      this.#repairs.delete(restore);
    });
  }

  /** Corrupts a record only if a quorum of intact disks remains. Otherwise the cluster could not recover. */
  #corruptRecord(): void {
    const node = this.#prng.pick(this.#cluster.nodes);
    if (node === undefined || !this.#cluster.canLose(node.id)) return;
    if (node.disk.corruptRecord()) this.#trace.log(node.id, () => "has a corrupt record");
  }

  /** Makes a call that must be safe for an operator or a transport to make at any time. */
  #makeRandomCall(): void {
    const node = this.#prng.pick(this.#cluster.nodes);
    const peer = this.#prng.pick(this.#cluster.nodes);
    const kind = this.#prng.below(4);
    const priority = this.#prng.between(0, 10);
    node?.call((core) => {
      this.#trace.log(
        node.id,
        () => ["campaigns now", "unreachable", "priority", "gone"][kind] ?? "",
      );
      if (kind === 0) core.campaign();
      else if (kind === 1 && peer !== undefined) core.reportUnreachable(peer.id);
      else if (kind === 3 && peer !== undefined) core.reportExited(peer.id);
      else core.setLeadershipPriority(priority);
    });
  }
}
