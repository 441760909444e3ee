// Tests the configuration of a node's listen and advertised addresses.
import { describe, expect, it } from "vitest";
import {
  advertisedPort,
  gatewayUrl,
  nodeAddress,
  localNodes,
} from "../../../../src/tooling/local-addresses.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { advertisedAddress } from "../../../../src/node/assembly/node-parts.js";

/** Listening on a non-loopback address requires TLS or this opt-out. */
const tls = { insecure: true };
const parse = (nodes: object) => configSchema.safeParse({ nodes, tls });

describe("a node's advertised address", () => {
  it("defaults to its listen address", () => {
    expect(advertisedAddress(configSchema.parse({}), 50_051)).toBe("127.0.0.1:50051");
    const nodes = { host: "::", advertise: { host: "n1.example", port: 30_000 } };
    expect(advertisedAddress(configSchema.parse({ nodes, tls }), 50_051)).toBe("n1.example:30000");
    const host = "2001:db8::1";
    expect(advertisedAddress(configSchema.parse({ nodes: { host }, tls }), 1)).toBe(
      "[2001:db8::1]:1",
    );
  });

  it.each(["0.0.0.0", "::", "0:0:0:0:0:0:0:0"])("is never a wildcard address: %s", (host) => {
    const [issue] = parse({ host }).error?.issues ?? [];
    expect(issue?.path).toEqual(["nodes", "host"]);
    expect(issue?.message).toContain("set nodes.advertise.host, too");
    expect(parse({ host, advertise: { host: "n1" } }).success).toBe(true);
    const path = ["nodes", "advertise", "host"];
    expect(parse({ advertise: { host } }).error?.issues[0]?.path).toEqual(path);
  });

  it.each(["[::1]", "host:80", "a b", ""])("rejects an invalid host: %s", (host) => {
    expect(parse({ host }).success).toBe(false);
    expect(configSchema.safeParse({ gateway: { host } }).success).toBe(false);
  });

  it("increments its port for each node that `up` starts", () => {
    const config = configSchema.parse({ nodes: { advertise: { port: 30_000 }, grpcPort: 100 } });
    const ports = localNodes(config).map((placement) => advertisedPort(config, placement));
    expect(ports).toEqual([30_000, 30_001, 30_002]);
  });

  it("can be set in the environment, like the node id", () => {
    const env = {
      TASKMESH_NODES_HOST: "0.0.0.0",
      TASKMESH_NODES_ADVERTISE_HOST: "n7.example",
      TASKMESH_NODES_ADVERTISE_PORT: "31000",
      TASKMESH_NODE_ID: "n7",
      TASKMESH_TLS_INSECURE: "true",
    };
    const { config } = loadConfig({ env, cwd: "/", packageRoot: "/" });
    expect(config.nodes.id).toBe("n7");
    expect(advertisedAddress(config, 50_051)).toBe("n7.example:31000");
  });

  it.each(["../n1", "", ".n1", "n 1", "x".repeat(64)])("requires a valid node id: %s", (id) => {
    expect(parse({ id }).success).toBe(false);
  });
});

describe("the local address", () => {
  it("is loopback if a process listens on a wildcard address", () => {
    const config = (host: string) =>
      configSchema.parse({ nodes: { host, advertise: { host: "n1" } }, gateway: { host }, tls });
    expect(nodeAddress(config("0.0.0.0"), 1)).toBe("127.0.0.1:1");
    expect(nodeAddress(config("::"), 1)).toBe("[::1]:1");
    expect(gatewayUrl(config("::1"))).toBe("http://[::1]:5000");
    expect(gatewayUrl(config("::"))).toBe("http://[::1]:5000");
  });
});

describe("authentication", () => {
  const https = { host: "0.0.0.0", certificate: "a.crt", key: "a.key" };
  const secured = { folder: "certs" };
  const tokens = { tokensFile: "tokens.json", meshTokenFile: "mesh.token" };
  const jwt = { keysUrl: "http://id.example/keys", issuer: "a", audience: "b" };

  it.each([
    [{ gateway: https }, /^gateway.host .*set access.tokensFile .*or tls.insecure/],
    [{ gateway: { host: "::", clients: "anybody" }, tls: secured }, /^gateway.host .*anyone/],
    [{ gateway: { clients: "certified" } }, /^gateway.clients .*set tls.folder/],
    [{ access: { hidePayloads: true } }, /^access.hidePayloads .*set access.tokensFile/],
    [{ access: { ...tokens, jwt } }, /^access.jwt.keysUrl .*https/],
    [{ gateway: https, tls }, /^$/],
    [{ gateway: https, access: tokens }, /^$/],
    [{ gateway: https, tls: secured }, /^$/],
  ])("of %j reports %s", (config, problem) => {
    const issues = configSchema.safeParse(config).error?.issues ?? [];
    expect(issues.map(({ path, message }) => `${path.join(".")} ${message}`).join()).toMatch(
      problem,
    );
  });
});
