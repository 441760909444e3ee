// Tests freezing and killing node processes through the gateway, in a mesh run by `up`.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { cli } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: MeshProcess;
beforeAll(async () => {
  mesh = await MeshProcess.start({ config: { chaos: { enabled: true } } });
}, 120_000);
afterAll(() => mesh.close(), 60_000);

const sendAction = (id: string, body: Readonly<Record<string, unknown>>, headers = {}) =>
  mesh.http.call<{ readonly code?: string }>("POST", `/chaos/nodes/${id}`, body, headers);
const stateOf = async (id: string): Promise<string | undefined> => {
  const headers = { accept: "application/json" };
  type Overview = { readonly frame: { readonly nodes: readonly { id: string; state: string }[] } };
  const { body } = await mesh.http.call<Overview>("GET", "/overview", undefined, headers);
  return body.frame.nodes.find((node) => node.id === id)?.state;
};
const waitForState = (id: string, state: string): Promise<true> =>
  waitFor(`${id} is ${state}`, async () => (await stateOf(id)) === state && true, 30_000);

describe("node processes", () => {
  test("stay frozen until they are resumed or the duration expires", async () => {
    const id = await mesh.followerId();
    const pid = mesh.nodePid(id);

    const frozen = await cli(["chaos", "freeze", id, "--url", mesh.http.url]);
    expect([frozen.code, frozen.stdout]).toEqual([0, `${id}: freeze\n`]);
    await waitForState(id, "frozen");
    await sendAction(id, { action: "resume" });
    await waitForState(id, "active");
    await sendAction(id, { action: "freeze" });
    await waitForState(id, "frozen");
    await sendAction(id, { action: "freeze", forMs: 500 });
    await waitForState(id, "active");

    expect(mesh.nodePid(id)).toBe(pid);
  });

  test("stay down once killed, until all faults are healed", async () => {
    const id = await mesh.followerId();
    const pid = mesh.nodePid(id);

    await sendAction(id, { action: "kill" });
    await waitForState(id, "stopped");
    expect(() => mesh.nodePid(id)).toThrow();
    expect((await sendAction(id, { action: "freeze" })).body.code).toBe("not_running");
    expect(await mesh.http.expectOk("DELETE", "/chaos")).toMatchObject({ released: [id] });

    await waitForState(id, "active");
    expect(mesh.nodePid(id)).not.toBe(pid);
  });

  test("restart once if the call is repeated with the same idempotency key", async () => {
    const id = await mesh.followerId();
    const before = mesh.nodePid(id);
    const headers = { "idempotency-key": "again" };

    await sendAction(id, { action: "restart" }, headers);
    const pid = mesh.nodePid(id);
    const repeated = await sendAction(id, { action: "restart" }, headers);
    const other = await sendAction(id, { action: "kill" }, headers);

    expect(pid).not.toBe(before);
    expect([repeated.status, mesh.nodePid(id)]).toEqual([200, pid]);
    expect([other.status, other.body.code]).toEqual([422, "key_reused"]);
    await mesh.waitUntilHealthy();
  });

  test("resume when the gateway that froze them exits", async () => {
    const id = await mesh.followerId();
    await sendAction(id, { action: "freeze" });
    await waitForState(id, "frozen");

    process.kill(mesh.gatewayPid(), "SIGKILL");

    await mesh.waitUntilHealthy();
  });

  test("reject an unknown node id or an invalid field", async () => {
    const unknown = await sendAction("n9", { action: "freeze" });
    const invalid = await sendAction("n1", { action: "resume", forMs: 5 });

    expect([unknown.status, unknown.body.code]).toEqual([404, "not_found"]);
    expect([invalid.status, invalid.body.code]).toEqual([422, "invalid_field"]);
  });

  test("exit with `up` even if frozen, on SIGINT or SIGKILL", async () => {
    for (const signal of ["SIGINT", "SIGKILL"] as const) {
      await mesh.waitUntilHealthy();
      const [frozen = "", killed = ""] = mesh.nodeIds;
      await sendAction(killed, { action: "kill" });
      await sendAction(frozen, { action: "freeze" });
      const pids = mesh.descendants().map(({ pid }) => pid);

      await mesh.signal(signal);

      const haveAllExited = () => pids.every((pid) => !isAlive(pid));
      await waitFor(`all processes have exited after ${signal}`, haveAllExited, 30_000);
      if (signal === "SIGINT") await mesh.startAgain();
    }
  });
});

function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}
