// Injects link faults over HTTP and gRPC on a real mesh. Each node holds its own rules, as separate processes
// do.
import { Metadata, type ServiceError, status } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { PeerClients } from "../../../src/rpc/transport/client-pool.js";
import type { UnaryStub } from "../../../src/rpc/transport/unary-client.js";
import { LinkRule } from "../../../src/gen/mesh/v1/chaos_service.js";
import type { ProblemView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

interface ChaosResult {
  readonly at: readonly string[];
  readonly unreachable: readonly { readonly id: string; readonly reason: string }[];
}
interface LinkView extends LinkRule {
  readonly healsInMs: number;
  readonly at: readonly string[];
}
interface ClusterLinks {
  readonly links: readonly { readonly to: string; readonly impaired: boolean }[];
}

const PATH = "/chaos/links";

let mesh: TestMesh;
const useMesh = (options: Parameters<typeof startMesh>[0]) => {
  beforeAll(async () => {
    mesh = await startMesh({ ownLinks: true, ...options });
  });
  afterAll(() => mesh.close(), 60_000);
};

const putRule = (body: unknown) => mesh.http.call<ChaosResult & ProblemView>("PUT", PATH, body);
const heal = (query = "") => mesh.http.call<ChaosResult & ProblemView>("DELETE", PATH + query);
const listRules = async () => {
  return (await mesh.http.expectOk<{ links: readonly LinkView[] }>("GET", PATH)).links;
};
const ruleNames = async () =>
  (await listRules()).map(({ from, to, at }) => [from, to, ...at].join(" "));

function call<Request, Response>(
  id: string,
  stub: (peer: PeerClients) => UnaryStub<Request, Response>,
  request: Request,
): Promise<Response> {
  return new Promise((resolve, reject) => {
    stub(mesh.at(id))(request, new Metadata(), {}, (error, response) => {
      if (error === null) resolve(response);
      else reject(error);
    });
  });
}
const NO_RULE = LinkRule.decode(new Uint8Array());
const setRuleAt = (id: string, rule: Partial<LinkRule>, hereOnly = false) =>
  call(id, (peer) => peer.chaos.setLink.bind(peer.chaos), {
    rule: { ...NO_RULE, ...rule },
    both: false,
    hereOnly,
  });

describe("with chaos enabled", () => {
  useMesh({});

  test("a cut between leader and follower applies at both ends, is reported and heals automatically", async () => {
    const leader = await mesh.leader();
    const [partitioned = "", other = ""] = await mesh.followers();
    const impairedPeers = async (): Promise<readonly string[]> => {
      const { links } = await mesh.http.expectOk<ClusterLinks>("GET", "/cluster");
      return links.flatMap((link) => (link.impaired ? [link.to] : []));
    };

    const cut = await putRule({
      from: leader,
      to: partitioned,
      both: true,
      cut: true,
      forMs: 4_000,
    });

    expect([cut.status, cut.body]).toEqual([
      200,
      { at: [leader, partitioned].sort(), unreachable: [] },
    ]);
    expect(await impairedPeers()).toEqual([partitioned]);
    expect(await listRules()).toMatchObject(
      [leader, partitioned].sort().map((from) => ({ from, cut: true, at: cut.body.at })),
    );
    const task = await mesh.http.submit({ type: "process", data: "goes on" });
    expect(await mesh.http.waitUntilFinished(task.id)).toMatchObject({ status: "completed" });
    await mesh.leaderAmong([leader, other]);
    await waitFor("the link is healed", async () => (await listRules()).length === 0);
    await mesh.waitForCommonLeader();
    expect(await impairedPeers()).toEqual([]);
  });

  test("setting a rule is idempotent, and healing applies to one direction, one link or all", async () => {
    const slow = { from: "n1", to: "n2", both: true, delayMs: 5 };
    await putRule(slow);
    await putRule(slow);
    await putRule({ from: "n3", to: "redis", jitterMs: 5 });
    await putRule({ from: "gateway", to: "n2", loss: 0.01 });
    expect(await ruleNames()).toEqual([
      "gateway n2 gateway",
      "n1 n2 n1 n2",
      "n2 n1 n1 n2",
      "n3 redis n3",
    ]);

    await heal("?from=n1&to=n2");
    expect(await ruleNames()).toEqual(["gateway n2 gateway", "n2 n1 n1 n2", "n3 redis n3"]);
    await heal("?from=n1&to=n2&both=true");
    expect(await ruleNames()).toEqual(["gateway n2 gateway", "n3 redis n3"]);
    expect((await heal()).body).toEqual({ at: ["gateway", "n1", "n2", "n3"], unreachable: [] });
    expect(await ruleNames()).toEqual([]);
  });

  test("a fully partitioned node still receives the heal", async () => {
    for (const to of ["gateway", "n2", "n3"]) {
      expect((await putRule({ from: "n1", to, both: true, cut: true })).status).toBe(200);
    }
    await mesh.leaderAmong(["n2", "n3"]);

    expect((await heal()).body.at).toContain("n1");

    await mesh.waitForCommonLeader();
    expect(await ruleNames()).toEqual([]);
  });

  test("one unreachable end is reported, and the call fails if no end is reachable", async () => {
    await mesh.stopNode("n3");
    const slow = { to: "n3", delayMs: 1 };

    const partial = await putRule({ from: "n1", ...slow });
    const failed = await putRule({ from: "redis", ...slow });

    expect([partial.status, partial.body]).toEqual([
      200,
      { at: ["n1"], unreachable: [{ id: "n3", reason: expect.any(String) as string }] },
    ]);
    expect([failed.status, failed.body.code]).toEqual([503, "no_node"]);
    await heal();
    await mesh.startNode("n3");
    await mesh.ready(3);
  });

  test("any node accepts a rule over gRPC and forwards it to both ends", async () => {
    const response = await setRuleAt("n1", { from: "n2", to: "n3", delayMs: 1 });

    expect(response).toEqual({ at: ["n2", "n3"], unreachable: [] });
    expect(await ruleNames()).toEqual(["n2 n3 n2 n3"]);
    const healRequest = { from: "", to: "", both: false, hereOnly: false };
    await call("n3", (peer) => peer.chaos.healLinks.bind(peer.chaos), healRequest);
    expect(await ruleNames()).toEqual([]);
  });

  test.each([
    [{ from: "n1", to: "n2" }, "cut"],
    [{ from: "n1", to: "n1", cut: true }, "to"],
    [{ from: "n1", to: "n9", cut: true }, "to"],
    [{ from: "N 1", to: "n2", cut: true }, "from"],
    [{ from: "n1", to: "n2", delayMs: 60_001 }, "delayMs"],
    [{ from: "n1", to: "n2", loss: 1.1 }, "loss"],
    [{ from: "n1", to: "n2", cut: true, forms: 10 }, "forms"],
  ])("%j is rejected for the field %s", async (body, field) => {
    const { status: httpStatus, body: problem } = await putRule(body);

    expect([httpStatus, problem.code, problem.field]).toEqual([422, "invalid_field", field]);
    expect(await ruleNames()).toEqual([]);
  });

  test("a heal that names only one end is rejected", async () => {
    expect((await heal("?from=n1")).body).toMatchObject({ status: 422, field: "to" });
  });

  test.each([
    [{ from: "n1", to: "gateway", cut: true }, "to", false],
    [{ from: "n2", to: "n3", cut: true }, "from", true],
    [{ from: "n1", to: "n2", loss: 2 }, "loss", false],
    [{}, "from", false],
  ])("over gRPC, %j is rejected for the field %s", async (rule, field, hereOnly) => {
    await expect(setRuleAt("n1", rule, hereOnly)).rejects.toMatchObject({
      code: status.INVALID_ARGUMENT,
      details: expect.stringMatching(new RegExp(`^${field}: `)) as string,
    } satisfies Partial<ServiceError>);
  });
});

describe("with chaos disabled", () => {
  useMesh({ nodes: 1, chaos: { enabled: false } });

  test("every call is rejected with the name of the setting", async () => {
    const rule = { from: "n1", to: "redis", cut: true };
    for (const response of [await putRule(rule), await heal(), await mesh.http.call("GET", PATH)]) {
      expect(response.body).toMatchObject({
        status: 403,
        code: "chaos_disabled",
        detail: expect.stringContaining("chaos.enabled") as string,
      });
    }
    await expect(setRuleAt("n1", rule)).rejects.toMatchObject({
      code: status.PERMISSION_DENIED,
      details: expect.stringContaining("chaos.enabled") as string,
    } satisfies Partial<ServiceError>);
  });
});
