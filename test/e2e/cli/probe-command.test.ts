// Tests `taskmesh probe` as a container health check, which relies on the exit code.
import { afterEach, beforeAll, describe, expect, test } from "vitest";
import { startNode } from "../../support/node/api/support.js";
import { freePorts } from "../../support/free-ports.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { FakeGateway } from "../../support/cli/fake-gateway.js";

const NO_LEADER = { title: "Service Unavailable", detail: "the mesh has no leader" };

let gateway: FakeGateway | undefined;
beforeAll(() => buildCli(), 120_000);
afterEach(() => gateway?.close());

const portOf = (address: string) => address.split(":").at(-1) ?? "";

describe("taskmesh probe", () => {
  test("checks the gateway if one is listening", async () => {
    gateway = await FakeGateway.start((line) =>
      line === "GET /health/live" ? [200, { status: "live" }] : [503, NO_LEADER],
    );
    const env = { TASKMESH_GATEWAY_PORT: portOf(gateway.url) };

    expect(await cli(["probe"], env)).toEqual({ code: 0, stdout: "", stderr: "" });
    const ready = await cli(["probe", "--ready"], env);
    expect(ready.code).toBe(1);
    expect(ready.stderr).toContain("the mesh has no leader");
  });

  test("checks the node if no gateway is listening; a node without a leader is live but not ready", async () => {
    const [unusedGatewayPort = 0] = await freePorts(1);
    const { address, health } = await startNode();
    health.setServing("raft.v1.RaftService", true);
    const env = {
      TASKMESH_GATEWAY_PORT: String(unusedGatewayPort),
      TASKMESH_GRPC_PORT: portOf(address),
    };

    expect(await cli(["probe"], env)).toEqual({ code: 0, stdout: "", stderr: "" });
    const ready = await cli(["probe", "--ready"], env);
    expect(ready.code).toBe(1);
    expect(ready.stderr).toContain("NOT_SERVING");
  });

  test("fails if nothing is listening", async () => {
    const [unusedGatewayPort = 0, unusedNodePort = 0] = await freePorts(2);
    const env = {
      TASKMESH_GATEWAY_PORT: String(unusedGatewayPort),
      TASKMESH_GRPC_PORT: String(unusedNodePort),
    };

    const { code, stderr } = await cli(["probe"], env);

    expect(code).toBe(1);
    expect(stderr).toContain(`cannot reach a node at 127.0.0.1:${unusedNodePort}`);
  });
});
