// Tests `status --wait-ready` against scripted gateways.
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { waitUntilReady } from "../../../src/cli/commands/cluster/wait-ready.js";
import { gatewayClient } from "../../../src/tooling/gateway-client.js";
import { configOf } from "../../../src/cli/context.js";
import { writeDeployment } from "../../../src/cli/init/deployment.js";

const READY = { readiness: { ready: true, reasons: [] } };
const waiting = (reason: string) => ({ readiness: { ready: false, reasons: [reason] } });

let printed: string;
beforeEach(() => {
  printed = "";
  vi.spyOn(process.stderr, "write").mockImplementation((text) =>
    Boolean((printed += String(text))),
  );
});
afterEach(() => vi.restoreAllMocks());

function gatewayWith(respond: (url: string) => object | undefined, status = 200) {
  return gatewayClient("https://a:5000", (url) => {
    const body = respond(url as string);
    return body === undefined
      ? Promise.reject(new Error("connection refused"))
      : Promise.resolve(Response.json(body, { status }));
  });
}

test("waits through a restart of the gateway and a result that does not hold", async () => {
  const responses = [undefined, READY, waiting("copying: 10%"), waiting("copying: 90%")];

  await waitUntilReady(
    gatewayWith(() => (responses.length > 0 ? responses.shift() : READY)),
    60_000,
  );

  expect(responses).toEqual([]);
  expect(printed).toMatch(/^.*cannot reach a gateway.*\n.*waiting: copying: 10%\n/);
});

test("waits for the machines that init has added, although the mesh reports that it is ready", async () => {
  const directory = mkdtempSync(path.join(tmpdir(), "taskmesh-ready-"));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const init = (...hosts: string[]) =>
    writeDeployment({ directory, hosts, mesh: undefined, redisUrl: undefined, refresh: false });
  const configIn = (folder: string) =>
    configOf({ config: path.join(directory, folder, "cluster.config.json") });
  const wait = (
    loaded: ReturnType<typeof configOf>,
    hosts: Record<string, string>,
    removed: string[] = [],
  ) => {
    const members = Object.entries(hosts).map(([id, host]) => ({ id, address: `${host}:50051` }));
    return waitUntilReady(
      gatewayWith(() => ({ ...READY, members, removed })),
      0,
      loaded,
    );
  };
  const connectionString = () =>
    readFileSync(path.join(directory, "application/connection-string.txt"), "utf8").trim();
  await init("a");
  const firstString = connectionString();
  await init("a", "b", "c");
  const copies = [configIn("n2"), configOf({ connectionString: connectionString() })];
  const admin = configIn("admin");

  await expect(wait(admin, { n1: "a" })).rejects.toThrow(/b has not joined.*c has not joined/);
  const withBoth = configOf({ config: admin.file, connectionString: firstString });
  await expect(wait(withBoth, { n1: "a" })).rejects.toThrow("b has not joined");
  await wait(withBoth, { n1: "another-mesh" });
  for (const copy of copies)
    await expect(wait(copy, { n1: "a", n2: "b" })).rejects.toThrow("only 2 of 3 machines");

  // A machine that was drained and removed is not awaited, even if every list still names it.
  await Promise.all([admin, ...copies].map((one) => wait(one, { n1: "a", n2: "b" }, ["n3"])));

  await init("a", "b", "d");
  await expect(wait(admin, { n1: "a", n2: "b", n3: "c" })).rejects.toThrow(": d has not joined");
  // The copies still name c, and n2 advertises another address.
  await Promise.all([admin, ...copies].map((one) => wait(one, { n1: "a", n2: "nat", n4: "d" })));
});

test.each([
  ["the timeout", gatewayWith(() => waiting("n2 is down")), 0, /not ready after 0s: n2 is down/],
  ["a rejected token", gatewayWith(() => ({ code: "unauthenticated" }), 401), 600_000, /401/],
])("fails for %s", async (_, gateway, timeoutMs, message) => {
  await expect(waitUntilReady(gateway, timeoutMs)).rejects.toThrow(message);
});
