// The two sides of an import or an export, and the queues that the command selects.
import { WorkerState } from "../../gen/mesh/v1/cluster_service.js";
import { describeEndpoint } from "../../platform/redis/endpoint.js";
import { openQueue } from "../../sdk/bullmq/factory.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import type { Session } from "../../sdk/bullmq/session.js";
import { ExitError, exitLineOf, messageOf } from "../../tooling/exit.js";
import { backendSession, type MeshAccess } from "../mesh/mesh-access.js";
import type { QueuePair } from "./batch-mover.js";
import { countsOf } from "../mesh/mesh-reader.js";
import { clusterErrorHint, RedisCatalog } from "../redis/redis-catalog.js";
import type { QueueCounts } from "./report.js";

/** Outlasts an election on a busy mesh. */
const MESH_TIMEOUT_MS = 60_000;

export interface Selection extends Pick<MeshAccess, "namespace"> {
  /** Undefined selects every prefix. */
  readonly prefix?: string | undefined;
  /** Names of queues to leave. */
  readonly except?: readonly string[] | undefined;
}

export class Endpoints {
  #lastOpened: MeshQueue | undefined;

  constructor(
    readonly catalog: RedisCatalog,
    readonly session: Session,
    readonly selection: Selection,
  ) {}

  /** @param key the prefix and the name */
  isSelected(key: string): boolean {
    const { prefix, name } = this.meshQueue(key);
    const { selection } = this;
    return (selection.prefix ?? prefix) === prefix && selection.except?.includes(name) !== true;
  }

  /** Describes the names in `--except` that none of these queues has. Undefined if there are none. */
  unknownExceptions(keys: readonly string[]): string | undefined {
    const { prefix, except = [] } = this.selection;
    const queues = keys.map((key) => this.meshQueue(key));
    const unknown = except.filter(
      (name) => !queues.some((one) => one.name === name && (prefix ?? one.prefix) === one.prefix),
    );
    if (unknown.length === 0) return undefined;
    return `--except: no queue is named ${unknown.map((name) => JSON.stringify(name)).join(" or ")}`;
  }

  /** @throws ExitError if a name in `--except` is misspelled, since its queue would move */
  requireExceptions(keys: readonly string[]): void {
    const problem = this.unknownExceptions(keys);
    if (problem !== undefined)
      throw new ExitError(`${problem}; check the spelling, and omit the prefix`);
  }

  /** Resolves once the mesh has served a read. */
  async probeMesh(): Promise<void> {
    await this.#lastOpened?.status();
  }

  meshQueue(key: string): MeshQueue {
    const colon = key.lastIndexOf(":");
    return openQueue(
      this.session,
      key.slice(colon + 1),
      key.slice(0, colon),
      this.selection.namespace,
    );
  }

  /** Returns a function that counts the workers that a queue has in the mesh now. */
  async meshWorkers(): Promise<(queue: MeshQueue) => number> {
    const { workers } = await this.session.call("listWorkers", {});
    const live = workers.filter(({ state }) => state !== WorkerState.LOST);
    return ({ taskType }) => live.filter(({ types }) => types.includes(taskType)).length;
  }

  async open(key: string): Promise<QueuePair> {
    const mesh = this.meshQueue(key);
    this.#lastOpened = mesh;
    await this.session.clockReady(mesh.meshName);
    return { redis: await this.catalog.open(key), mesh };
  }
}

export function countBothSides(pairs: readonly QueuePair[]): Promise<QueueCounts[]> {
  return Promise.all(
    pairs.map(async ({ redis, mesh }) => ({
      queue: redis.key,
      redis: await redis.counts(),
      mesh: await countsOf(mesh),
    })),
  );
}

/** @param url the URL of BullMQ's Redis */
export async function withEndpoints<T>(
  url: string,
  options: MeshAccess & Selection,
  use: (endpoints: Endpoints) => Promise<T>,
): Promise<T> {
  const session = await backendSession(options, MESH_TIMEOUT_MS);
  const release = session.acquire();
  const catalog = new RedisCatalog(url);
  const endpoint = describeEndpoint({ url });
  try {
    await catalog.connect().catch((error: unknown) => {
      throw new ExitError(`cannot use ${endpoint}: ${messageOf(error)}`);
    });
    return await use(new Endpoints(catalog, session, options));
  } catch (error) {
    if (exitLineOf(error) !== undefined) throw error;
    const reason = clusterErrorHint(error) ?? messageOf(error);
    throw new ExitError(
      `moving jobs between ${endpoint} and the mesh failed: ${reason}; no job is lost, but some may not run until you run the command again`,
    );
  } finally {
    await Promise.all([catalog.close(), release()]);
  }
}
