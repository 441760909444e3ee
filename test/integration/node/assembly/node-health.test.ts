// Tests a node's gRPC health statuses against a table of conditions, and with a real client and real nodes.
import { credentials } from "@grpc/grpc-js";
import { afterEach, describe, expect, test } from "vitest";
import { HEALTH_SERVICES } from "../../../../src/node/api/server/health-service.js";
import {
  type HealthCheckResponse,
  HealthCheckResponse_ServingStatus as ServingStatus,
  HealthClient,
} from "../../../../src/gen/grpc/health/v1/health.js";
import { type NodeCondition, servingStatusOf } from "../../../../src/node/assembly/node-calls.js";
import { meshTests } from "../../../support/mesh-tests.js";
import type { TestMesh } from "../../../support/start-mesh.js";
import { waitFor } from "../../../support/wait-for.js";

const { SERVING, NOT_SERVING } = ServingStatus;
const CLIENT_SERVICES = [
  "",
  "mesh.v1.TaskService",
  "mesh.v1.StreamService",
  "mesh.v1.ScheduleService",
  "mesh.v1.QueueService",
  "mesh.v1.ExternalWorkerService",
] as const;

const HEALTHY: NodeCondition = {
  isUp: true,
  isStopping: false,
  isDraining: false,
  leadership: "self",
  mayImpairLinks: true,
};
const notServing = (condition: Partial<NodeCondition>): string[] => {
  const serving = servingStatusOf({ ...HEALTHY, ...condition });
  return HEALTH_SERVICES.filter((name) => !serving[name]);
};

describe("a node's services", () => {
  test("are all serving on the leader when chaos is enabled", () => {
    expect(notServing({})).toEqual([]);
  });

  test.each([
    ["that is not up yet", { isUp: false }, [...HEALTH_SERVICES]],
    ["that is stopping", { isStopping: true }, [...HEALTH_SERVICES]],
    ["that is a follower", { leadership: "other" as const }, ["mesh.v1.WorkerService"]],
    [
      "without a leader",
      { leadership: "unknown" as const },
      [...CLIENT_SERVICES, "mesh.v1.MembershipService", "mesh.v1.WorkerService"],
    ],
    ["that is draining", { isDraining: true }, [...CLIENT_SERVICES]],
    ["whose links may not be impaired", { mayImpairLinks: false }, ["mesh.v1.ChaosService"]],
  ])("are not all serving on a node %s", (_, condition, names) => {
    expect(new Set(notServing(condition))).toEqual(new Set(names));
  });
});

const meshTest = meshTests({ nodes: 3 });
const clients: HealthClient[] = [];
afterEach(() => {
  for (const client of clients.splice(0)) client.close();
});

/** Collects a service's statuses from Watch. Partitions between nodes do not affect this stream. */
function watch(mesh: TestMesh, id: string, service: string): ServingStatus[] {
  const client = new HealthClient(mesh.nodes.get(id)?.address ?? "", credentials.createInsecure());
  clients.push(client);
  const statuses: ServingStatus[] = [];
  const stream = client.watch({ service });
  stream.on("error", () => undefined);
  stream.on("data", ({ status }: HealthCheckResponse) => statuses.push(status));
  return statuses;
}

describe("a client that watches the health of a node", () => {
  meshTest(
    "sees the loss and the return of the node's leader, while Raft continues",
    async (mesh) => {
      const follower = await mesh.follower();
      const tasks = watch(mesh, follower, "mesh.v1.TaskService");
      const overall = watch(mesh, follower, "");
      const raft = watch(mesh, follower, "raft.v1.RaftService");
      const cluster = watch(mesh, follower, "mesh.v1.ClusterService");
      await waitFor("every service has reported its status", () =>
        [tasks, overall, raft, cluster].every((statuses) => statuses.length),
      );

      mesh.faults.isolate(follower);
      await waitFor("the task service is not serving", () => tasks.at(-1) === NOT_SERVING);
      expect(overall.at(-1)).toBe(NOT_SERVING);
      await mesh.submitMany(1, { type: "note" });
      mesh.faults.heal();
      await waitFor("the task service is serving again", () => tasks.length === 3);

      expect(tasks).toEqual([SERVING, NOT_SERVING, SERVING]);
      expect([raft, cluster]).toEqual([[SERVING], [SERVING]]);
    },
  );

  meshTest("sees which node serves workers when leadership moves", async (mesh) => {
    const oldLeader = await mesh.leader();
    const [newLeader = ""] = await mesh.followers();
    const oldStatuses = watch(mesh, oldLeader, "mesh.v1.WorkerService");
    const newStatuses = watch(mesh, newLeader, "mesh.v1.WorkerService");
    await waitFor(
      "both nodes have reported their status",
      () => oldStatuses.length + newStatuses.length === 2,
    );

    await mesh.http.expectOk("POST", "/cluster/transfer", { to: newLeader });
    await waitFor("the new leader serves workers", () => newStatuses.at(-1) === SERVING);
    await mesh.submitMany(1, { type: "note" });

    expect([oldStatuses, newStatuses]).toEqual([
      [SERVING, NOT_SERVING],
      [NOT_SERVING, SERVING],
    ]);
  });

  meshTest("sees that a draining node accepts no more clients", async (mesh) => {
    const follower = await mesh.follower();
    const tasks = watch(mesh, follower, "mesh.v1.TaskService");
    const raft = watch(mesh, follower, "raft.v1.RaftService");
    await waitFor(
      "both services have reported their status",
      () => tasks.length + raft.length === 2,
    );

    await mesh.http.expectOk("POST", `/workers/${follower}/drain`);
    await waitFor("the task service is not serving", () => tasks.at(-1) === NOT_SERVING);
    expect(raft).toEqual([SERVING]);
    await mesh.submitMany(1, { type: "note" });
    await mesh.stopNode(follower);
  });
});
