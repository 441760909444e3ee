// Tests that `taskmesh recover` and `backup` report errors in one line and change nothing without confirmation.
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import * as tar from "tar";
import { afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { emptyMembership, nodeId, openRaftStorage, StateLost } from "../../../src/raft/index.js";
import { buildCli, cli, type ProcessResult } from "../../support/built-cli.js";

let folder: string;

beforeAll(() => buildCli(), 120_000);
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-recover-"));
});
afterEach(() => rmSync(folder, { recursive: true }));

const run = (...args: readonly string[]): Promise<ProcessResult> =>
  cli(args, { TASKMESH_DATA: folder });

const folderOf = (id: string): string => path.join(folder, "nodes", id);

/** Creates the directory of n1, one of three voters. By default, nothing listens at the voters' address. */
async function createSurvivor({
  address = "127.0.0.1:1",
  meshName,
}: { readonly address?: string; readonly meshName?: string } = {}): Promise<void> {
  const storage = await openRaftStorage({ dir: folderOf("n1") });
  const voters = ["n1", "n2", "n3"].map((id) => ({ id: nodeId(id), address }));
  const identity = { serverId: "n1", meshId: "old", meshName };
  await storage.initialise(identity, { ...emptyMembership, voters });
  await storage.close();
}

test("reports a directory without node data and suggests alternatives", async () => {
  const { code, stderr } = await run("recover");

  expect(code).toBe(1);
  expect(stderr).toContain("contains no node data");
  expect(stderr).toContain("--from-redis or --from-backup");
});

test("without --yes, prints the plan and changes nothing", async () => {
  await createSurvivor();

  const { code, stdout } = await run("recover");

  expect(code).toBe(0);
  expect(stdout).toContain("lost: anything that n2 and n3 committed without it");
  expect(stdout).toContain("voter n2 at 127.0.0.1:1 does not respond");
  expect(stdout).toContain("Nothing has been changed");
  const again = await run("recover", "--json");
  expect(JSON.parse(again.stdout)).toMatchObject({ meshId: "old", obstacle: null });
});

test("with --yes, creates a single-node mesh and prints the next step", async () => {
  await createSurvivor();

  const { code, stdout } = await run("recover", "--id", "n1", "--yes");

  expect(code).toBe(0);
  expect(stdout).toContain("is now the only member of mesh");
  expect(stdout).toContain("taskmesh node --id n1");
  expect(JSON.parse((await run("recover", "--json")).stdout)).toMatchObject({ others: [] });
});

test("renames the recovered mesh if the config has a different name", async () => {
  await createSurvivor({ meshName: "before" });

  const { stdout } = await cli(["recover", "--yes"], {
    TASKMESH_DATA: folder,
    TASKMESH_MESH: "after",
  });

  expect(stdout).toContain("renamed: from before to after");
  const storage = await openRaftStorage({ dir: path.join(folder, "nodes", "n1") });
  expect(storage.identity).toMatchObject({ meshName: "after", supersedes: ["old"] });
  await storage.close();
});

test("a directory that is in use is not recovered", async () => {
  await createSurvivor();
  const storage = await openRaftStorage({ dir: path.join(folder, "nodes", "n1") });

  const { code, stderr } = await run("recover", "--yes");

  await storage.close();
  expect(code).toBe(1);
  expect(stderr).toContain("is in use by");
});

test("stalled voters count as alive if their ports accept connections", async () => {
  const stalledServer = createServer();
  await new Promise<void>((resolve) => stalledServer.listen(0, "127.0.0.1", resolve));
  await createSurvivor({ address: `127.0.0.1:${(stalledServer.address() as AddressInfo).port}` });

  const { code, stderr } = await run("recover", "--yes");

  stalledServer.close();
  expect(code).toBe(1);
  expect(stderr).toContain("nothing was changed: n2 at 127.0.0.1:");
});

test("rejects recovery if a majority of the voters' disks is present", async () => {
  await createSurvivor();
  cpSync(folderOf("n1"), folderOf("n2"), { recursive: true });

  const { code, stderr } = await run("recover", "--id", "n1", "--yes");

  expect(code).toBe(1);
  expect(stderr).toContain("the disks of n1 and n2 are here, a majority of the voters: start them");
});

test("only one of two survivors can be recovered", async () => {
  await createSurvivor();
  const copy = path.join(folder, "n2");
  cpSync(folderOf("n1"), copy, { recursive: true });
  expect((await run("recover", "--yes")).code).toBe(0);
  cpSync(copy, folderOf("n2"), { recursive: true });

  const { code, stderr } = await run("recover", "--id", "n2", "--yes");

  expect(code).toBe(1);
  expect(stderr).toContain("n1 has already been recovered as a replacement for this mesh");
});

test("a backup restore prints its plan first, then restores into the node's directory", async () => {
  await createSurvivor();
  const file = path.join(folder, "backup.tgz");
  expect((await run("backup", file)).code).toBe(0);

  const occupied = await run("recover", "--from-backup", file);
  rmSync(path.join(folder, "nodes"), { recursive: true });
  const planned = await run("recover", "--from-backup", file);
  expect(readdirSync(path.join(folder, "nodes"))).toEqual([]);
  const restored = await run("recover", "--from-backup", file, "--yes");
  const invalid = await run("recover", "--from-backup", path.join(folderOf("n1"), "identity"));

  expect(occupied.stderr).toContain("is not empty");
  expect(planned.stdout).toContain("n1 of mesh taskmesh");
  expect(planned.stdout).toContain(`n1 in ${folderOf("n1")}:`);
  expect(planned.stdout).toContain("Nothing has been changed");
  expect(restored.stdout).toContain("is now the only member of mesh");
  expect(readdirSync(folderOf("n1"))).toContain("identity");
  expect(invalid.stderr).toMatch(/cannot be read as a backup|is not a node backup/);
  expect(readdirSync(folder).filter((name) => name.startsWith(".backup"))).toEqual([]);
});

test("a node does not start from a manually extracted backup", async () => {
  await createSurvivor();
  expect((await run("recover", "--yes")).code).toBe(0);
  const file = path.join(folder, "backup.tgz");
  expect((await run("backup", file)).code).toBe(0);
  rmSync(folderOf("n1"), { recursive: true });
  mkdirSync(folderOf("n1"));

  await tar.extract({ file, cwd: folderOf("n1") });

  await expect(openRaftStorage({ dir: folderOf("n1") })).rejects.toThrow(StateLost);
});

test("backup and restore use the configured node, and a restore sets its damaged directory aside", async () => {
  await createSurvivor();
  const file = path.join(folder, "backup.tgz");
  const env = { TASKMESH_DATA: folder, TASKMESH_NODE_ID: "node-0" };
  await run("backup", file);
  mkdirSync(folderOf("node-0"));
  writeFileSync(path.join(folderOf("node-0"), "identity"), "damaged");

  expect((await cli(["restore", file, "--yes"], env)).code).toBe(0);

  const [time = ""] = readdirSync(path.join(folder, "replaced"));
  expect(readdirSync(path.join(folder, "replaced", time))).toEqual(["n1", "node-0"]);
  expect(readdirSync(path.join(folder, "nodes"))).toEqual(["node-0"]);
  await createSurvivor();
  expect((await cli(["backup", file], env)).stdout).toContain("node-0 of mesh taskmesh");
});

test("restore --join moves nothing without --yes, or while the node runs", async () => {
  await createSurvivor();
  const storage = await openRaftStorage({ dir: folderOf("n1") });
  const running = await run("restore", "--join", "--yes");
  await storage.close();
  await run("restore", "--join");

  expect(running.stderr).toContain("is in use by");
  expect(readdirSync(path.join(folder, "nodes"))).toEqual(["n1"]);
  await run("restore", "--join", "--yes");
  expect(readdirSync(path.join(folder, "nodes"))).toEqual([]);
});

test("reports a backup that cannot be written", async () => {
  await createSurvivor();

  const { code, stderr } = await run("backup", path.join(folder, "nowhere", "backup.tgz"));

  expect(code).toBe(1);
  expect(stderr).toContain(
    `cannot write to ${path.join(folder, "nowhere")}: the directory does not exist`,
  );
});

test("--from-redis requires --yes and a configured Redis", async () => {
  const unconfirmed = await run("recover", "--from-redis");
  const both = await run("recover", "--from-redis", "--from-backup", "x");

  expect(unconfirmed.code).toBe(2);
  expect(unconfirmed.stderr).toContain("add --yes");
  expect(both.code).toBe(2);
  expect((await run("recover", "--from-redis", "--yes")).stderr).toContain(
    "no Redis is configured",
  );
});
