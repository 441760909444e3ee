// A test fixture that runs a gateway in front of fake nodes that share one log.
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { pino } from "pino";
import { configSchema } from "../../../src/platform/config/schema.js";
import type { NodeRecord } from "../../../src/platform/discovery/records.js";
import { MeshClient } from "../../../src/rpc/calls/mesh-client.js";
import { Overview } from "../../../src/gateway/overview/overview.js";
import { buildServer, type ServerLimits, type ServerOptions } from "../../../src/gateway/server.js";
import type { Task } from "../../../src/gen/mesh/v1/task.js";
import type { LocalLinks } from "../../../src/rpc/links/local-links.js";
import { waitFor } from "../wait-for.js";
import { FakeNode } from "./fake-node.js";
import { findMismatch } from "./openapi/description-check.js";

export interface FakeMeshOptions {
  readonly nodes?: number;
  readonly allowedHosts?: readonly string[];
  readonly retryForMs?: number;
  readonly limits?: {
    readonly batchItems?: number;
    readonly bodyBytes?: number;
    readonly waitMs?: number;
    readonly eventClients?: number;
    readonly bodiesBytes?: number;
    readonly batchBodyBytes?: number;
  };
  readonly serverLimits?: Partial<ServerLimits>;
  readonly readOnly?: boolean;
  /** Access control. By default, everyone is allowed. */
  readonly access?: ServerOptions["access"];
  /** The links between the gateway and the nodes. */
  readonly links?: LocalLinks;
}

export class FakeMesh {
  readonly tasks = new Map<string, Task>();
  readonly operations = new Map<string, Task>();
  /** Shared, because a call can go to any node until the gateway knows the leader. */
  readonly rejectionOfType: FakeNode["rejectionOfType"] = new Map();
  readonly stopping = new AbortController();
  readonly nodes: readonly FakeNode[];
  readonly app: FastifyInstance;
  /** The registry's contents. */
  readonly directory = {
    nodes: [] as NodeRecord[],
    formation: undefined,
    redisError: undefined as string | undefined,
    records(): readonly NodeRecord[] {
      return this.nodes;
    },
  };
  readonly client: MeshClient;
  readonly #overview: Overview;
  #url: Promise<string> | undefined;
  /** Responses that do not match /openapi.json. */
  readonly #mismatches: string[] = [];

  private constructor(options: FakeMeshOptions) {
    const names = ["n1", "n2", "n3"].slice(0, options.nodes ?? 3);
    this.nodes = names.map((id) => new FakeNode(id, this.tasks, this.operations));
    for (const node of this.nodes) node.rejectionOfType = this.rejectionOfType;
    const { directory } = this;
    const { links, retryForMs = 5_000 } = options;
    this.client = new MeshClient({ directory, links, retryForMs });
    const dependencies = { mesh: this.client, directory, connections: {}, table: undefined };
    this.#overview = new Overview(dependencies);
    this.app = buildServer({
      mesh: this.client,
      config: configSchema.parse({
        limits: options.limits ?? {},
        access: { allowedHosts: options.allowedHosts },
        gateway: { readOnly: options.readOnly ?? false },
      }),
      directory,
      redisTopology: { read: () => Promise.resolve({ kind: "single", host: "127.0.0.1" }) },
      overview: this.#overview,
      stopping: this.stopping.signal,
      logger: pino({ level: "silent" }),
      access: options.access,
      ...(options.serverLimits === undefined ? {} : { limits: options.serverLimits }),
    });
    this.app.addHook("onSend", (request, reply, payload, done) => {
      this.#checkAgainstOpenApi(request, reply, payload);
      done(null, payload);
    });
  }

  static async start(options: FakeMeshOptions = {}): Promise<FakeMesh> {
    const mesh = new FakeMesh(options);
    await Promise.all(mesh.nodes.map((node) => node.start()));
    mesh.directory.nodes = mesh.nodes.map(recordOf);
    mesh.elect("n1");
    mesh.client.start();
    await mesh.#waitUntilConnected();
    return mesh;
  }

  /** If connecting to the leader is slow, the gateway uses another node, and fake nodes do not forward calls. */
  async #waitUntilConnected(): Promise<void> {
    await waitFor("the gateway calls the leader", async () => {
      const request = { withoutCounts: true };
      const { nodeId, leaderId } = await this.client.call("getCluster", request, {
        target: "leader",
      });
      return nodeId === leaderId;
    });
  }

  node(id: string): FakeNode {
    const found = this.nodes.find((node) => node.id === id);
    if (found === undefined) throw new Error(`no node ${id}`);
    return found;
  }

  /** Makes `id` the leader in a new term on every node. */
  elect(id: string): void {
    const { address } = this.node(id);
    for (const node of this.nodes) {
      node.leader = { id, address };
      node.members = this.nodes.map((member) => ({ id: member.id, address: member.address }));
      node.term += 1;
    }
  }

  /** Leaves the mesh without a leader. */
  depose(): void {
    for (const node of this.nodes) {
      node.leader = { id: "", address: "" };
      node.behaviour = "no_leader";
    }
  }

  /** Returns the IDs of all submitted items that reached a node. */
  submittedIds(): readonly string[] {
    return this.nodes.flatMap((node) =>
      node.submissions.flatMap(({ items }) => items.map(({ id }) => id)),
    );
  }

  /** Starts listening if needed, and returns the gateway's URL. */
  listen(): Promise<string> {
    return (this.#url ??= this.app.listen({ host: "127.0.0.1", port: 0 }));
  }

  async close(): Promise<void> {
    this.stopping.abort(new Error("the test has finished"));
    this.app.server.closeAllConnections();
    await this.app.close();
    this.client.stop();
    for (const node of this.nodes) node.kill();
    if (this.#mismatches.length > 0) throw new Error(this.#mismatches.join("\n"));
  }

  /** Checks each response against the API reference, so that every gateway test also tests the reference. */
  #checkAgainstOpenApi(request: FastifyRequest, reply: FastifyReply, payload: unknown): void {
    const { url } = request.routeOptions;
    // Static files are not API calls.
    if (url === undefined || url.endsWith("*") || request.method === "HEAD") return;
    if (typeof payload !== "string") return;
    const mismatch = findMismatch({
      call: `${request.method} ${url.replace(/:(\w+)/g, "{$1}")}`,
      status: reply.statusCode,
      mediaType: String(reply.getHeader("content-type")).split(";")[0] ?? "",
      text: payload,
    });
    if (mismatch !== undefined) this.#mismatches.push(mismatch);
  }
}

function recordOf(node: FakeNode): NodeRecord {
  return {
    id: node.id,
    address: node.address,
    concurrency: 20,
    labels: [],
    types: ["process"],
    version: "0.1.0",
    meshId: "mesh-a",
    host: "test",
    pid: 7,
    startedAtMs: 0,
    draining: false,
  };
}
