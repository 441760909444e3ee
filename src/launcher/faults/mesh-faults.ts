// Injects faults into a temporary mesh and undoes them. Each method resolves once its effect is confirmed.
import { WorkerState } from "../../gen/mesh/v1/cluster_service.js";
import type { Config } from "../../platform/config/schema.js";
import { wireRule } from "../../rpc/links/link-rule-codec.js";
import { noImpairment } from "../../rpc/links/link-rule.js";
import { fetchOf } from "../../tooling/credentials.js";
import { gatewayUrl, localNodes, nodeAddress } from "../../tooling/local-addresses.js";
import { until } from "../../tooling/until.js";
import { ExitError } from "../../tooling/exit.js";
import type { MeshLauncher } from "../mesh/mesh-launcher.js";
import { checkGatewayReadiness } from "../mesh/readiness.js";
import { DirectCalls, type MeshNode } from "./direct-calls.js";

const ALL_OWN_LINKS = { from: "", to: "", both: false, hereOnly: true };

/** Calls must not overlap. */
export class MeshFaults {
  readonly nodes: readonly MeshNode[];
  readonly #launcher: MeshLauncher;
  readonly #calls: DirectCalls;
  readonly #checkGateway: () => Promise<string | undefined>;
  readonly #closed = new AbortController();
  /** Each node is on one side, and reaches only the nodes of that side. */
  #sides: readonly (readonly MeshNode[])[];
  #isRedisKilled = false;

  constructor(config: Config, launcher: MeshLauncher) {
    this.nodes = localNodes(config).map(({ id, port }) => ({
      id,
      address: nodeAddress(config, port),
    }));
    this.#sides = [this.nodes];
    this.#launcher = launcher;
    this.#calls = new DirectCalls(config);
    const send = fetchOf(config);
    this.#checkGateway = () => checkGatewayReadiness(gatewayUrl(config), send);
  }

  get isClosed(): boolean {
    return this.#closed.signal.aborted;
  }

  get hasFault(): boolean {
    return this.#isRedisKilled || this.#majority().length < this.nodes.length;
  }

  /** The IDs of the nodes that a partition separates from this one. */
  cutFrom(id: string): readonly string[] {
    const sides = this.#sides.map((side) => side.map((node) => node.id));
    return sides.filter((side) => !side.includes(id)).flat();
  }

  /** Waits for an election if necessary, but fails immediately if none can succeed. */
  async leader(): Promise<MeshNode> {
    if (this.#majority().length === 0) {
      const { length } = this.nodes;
      throw new ExitError(
        `the mesh has no quorum, and so no leader: ${Math.floor(length / 2) + 1} of its ${length} ` +
          "nodes must be running and connected; call heal(), or restart a killed node",
      );
    }
    return this.#until("a leader is elected", async () => {
      const leader = await this.#agreedLeader();
      // The gateway reports a deposed leader until that node steps down.
      const others = this.nodes.filter((node) => node !== leader && this.#isRunning(node));
      for (const node of others) {
        const { leaderId } = await this.#calls.viewOf(node);
        check(leaderId === "" || leaderId === leader.id, `${node.id} still follows ${leaderId}`);
      }
      if (!this.#isRedisKilled) await this.#requireReadyGateway();
      return leader;
    });
  }

  /** The nodes in no group form one more. Links that are already cut stay cut. */
  async partition(groups: readonly (readonly MeshNode[])[]): Promise<void> {
    const rest = this.nodes.filter((node) => !groups.flat().includes(node));
    this.#sides = this.#sides
      .flatMap((side) => [...groups, rest].map((group) => group.filter((n) => side.includes(n))))
      .filter((side) => side.length > 0);
    await this.#untilEachRunning("the links are cut", async (node) => {
      for (const peer of this.cutFrom(node.id)) {
        const rule = wireRule({ ...noImpairment(node.id, peer), cut: true });
        await this.#calls.call(node, "setLink", { rule, both: true, hereOnly: true });
      }
    });
  }

  async kill({ id }: MeshNode): Promise<void> {
    await this.#launcher.controlNodes({ id, action: "kill", forMs: 0 });
  }

  /** Outside a majority, the node responds but has no leader. */
  async restart(node: MeshNode): Promise<void> {
    await this.#startNode(node);
    if (this.#majority().includes(node)) await this.waitUntilWorking();
  }

  async killRedis(): Promise<void> {
    this.#isRedisKilled = true;
    await this.#launcher.killRedis();
  }

  async restartRedis(): Promise<void> {
    await this.#startRedis();
    if (this.#majority().length > 0) await this.waitUntilWorking();
  }

  async heal(): Promise<void> {
    this.#sides = [this.nodes];
    if (this.#isRedisKilled) await this.#startRedis();
    const stopped = this.nodes.filter((node) => !this.#isRunning(node));
    await Promise.all(stopped.map((node) => this.#startNode(node)));
    // The HTTP API may have frozen a node.
    await this.#launcher.controlNodes({ action: "release-all" });
    if (this.nodes.length > 1) {
      await this.#untilEachRunning("the links are healed", (node) =>
        this.#calls.call(node, "healLinks", ALL_OWN_LINKS),
      );
    }
    await this.waitUntilWorking();
  }

  /** Waits until everything works that the current faults leave intact. Requires a majority. */
  async waitUntilWorking(): Promise<void> {
    // The target is fixed, because Redis and the followers always trail a busy leader.
    let targetIndex: number | undefined;
    await this.#until("the mesh works", async () => {
      const leader = await this.#agreedLeader();
      const cluster = await this.#calls.call(leader, "getCluster", { withoutCounts: true });
      targetIndex ??= cluster.commitIndex;
      for (const node of this.#majority()) {
        const member = cluster.members.find(({ id }) => id === node.id);
        check(member?.voter === true && member.reachable, `${node.id} is not a reachable voter`);
        check(member.matchIndex >= targetIndex, `${node.id} is behind the leader`);
        if (this.#isRedisKilled) continue;
        const { redis } = await this.#calls.viewOf(node);
        check(redis?.error === "", `${node.id} cannot use Redis: ${redis?.error}`);
      }
      if (this.#isRedisKilled) return true;
      check(cluster.redisAppliedIndex >= targetIndex, "Redis is behind the log");
      await this.#requireReadyGateway();
      return true;
    });
  }

  /** Aborts the call in flight. */
  close(): void {
    this.#closed.abort();
    this.#calls.close();
  }

  /** The leader that every node of the majority follows. A deposed one may still consider itself the leader. */
  async #agreedLeader(): Promise<MeshNode> {
    const majority = this.#majority();
    const views = await Promise.all(majority.map((node) => this.#calls.viewOf(node)));
    const leader = majority.find(({ id }) => views.every(({ leaderId }) => leaderId === id));
    check(leader !== undefined, "the nodes do not agree on a leader");
    // A leader knows the state of the workers only once it has taken over the queue.
    const { members = [] } = views[majority.indexOf(leader)] ?? {};
    const isServing = members.some(({ state }) => state !== WorkerState.UNSPECIFIED);
    check(isServing, `${leader.id} is still taking over`);
    return leader;
  }

  async #requireReadyGateway(): Promise<void> {
    const problem = await this.#checkGateway();
    check(problem === undefined, `the gateway is not ready: ${problem}`);
  }

  /** The running nodes of the side that has a quorum, or none. */
  #majority(): readonly MeshNode[] {
    const running = this.#sides.map((side) => side.filter((node) => this.#isRunning(node)));
    return running.find((side) => side.length > this.nodes.length / 2) ?? [];
  }

  #isRunning({ id }: MeshNode): boolean {
    return this.#launcher.nodePid(id) !== undefined;
  }

  async #startNode(node: MeshNode): Promise<void> {
    await this.#launcher.controlNodes({ id: node.id, action: "restart", forMs: 0 });
    await this.#until(`${node.id} responds`, () => {
      if (this.#isRunning(node)) return this.#calls.viewOf(node);
      // Unlike ExitError, this ends the wait.
      throw new Error(`${node.id} did not restart: ${this.#launcher.nodeExitCause(node.id)}`);
    });
  }

  async #startRedis(): Promise<void> {
    await this.killRedis();
    await this.#launcher.restartRedis();
    this.#isRedisKilled = false;
  }

  async #untilEachRunning(
    condition: string,
    call: (node: MeshNode) => Promise<unknown>,
  ): Promise<void> {
    await this.#until(condition, () =>
      Promise.all(this.nodes.filter((node) => this.#isRunning(node)).map(call)),
    );
  }

  #until<T>(condition: string, attempt: () => Promise<T>): Promise<T> {
    return until(condition, attempt, { signal: this.#closed.signal });
  }
}

/** Makes `until` try again, and report the problem if it times out. */
function check(condition: boolean, problem: string): asserts condition {
  if (!condition) throw new ExitError(problem);
}
