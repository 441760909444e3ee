// Opens the checked-in data of a release with this build.
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { gzipSync } from "node:zlib";
import { decode } from "@msgpack/msgpack";
import { extract, list } from "tar";
import { onTestFinished } from "vitest";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { frozenFile } from "./frozen-files.js";
import { MixedMesh } from "./mixed-mesh.js";
import { shiftClock } from "./shifted-clock.mjs";
import type { StoredBilling } from "./stored-billing.js";
import type { StoredJobs } from "./stored-jobs.js";
import type { StoredLimits } from "./stored-limits.js";
import type { StoredMessage } from "./stored-messages.js";
import type { StoredTasks } from "./stored-tasks.js";
import type { StoredSessions, StoredTokens } from "./stored-tokens.js";
import type { StoredWorkflows } from "./stored-workflows.js";
import type { SuspendedHandler } from "./suspended-handlers.js";

/** What a release wrote before its last snapshot, or after it. A part is absent if the release lacked the feature. */
export interface Phase {
  readonly tasks: StoredTasks;
  readonly tokens?: StoredTokens;
  readonly workflows?: StoredWorkflows;
  readonly jobs?: StoredJobs;
  readonly messages?: readonly StoredMessage[];
  readonly limits?: StoredLimits;
  readonly sessions?: StoredSessions;
  readonly billing?: StoredBilling;
}

/** The file expected.json of an archive. */
export interface Contents {
  readonly frozenAtMs: number;
  readonly nodeIds: string[];
  /** The release's settings, without addresses. */
  readonly settings: object;
  readonly adminToken: string | undefined;
  readonly snapshot: Phase;
  readonly log: Phase;
  readonly handlers: readonly SuspendedHandler[];
  readonly shortSleepId: string | undefined;
  /** The release's responses, by path. */
  readonly responses: Readonly<Record<string, object>>;
}

export type Source = "disks and Redis" | "disks" | "backup" | "Redis";

export const FILES = { contents: "expected.json", redis: "redis.msgpack", backup: "backup.tar" };
const DOWNTIME_MS = 60_000;
const CLOCK_PRELOAD = new URL("shifted-clock.mjs", import.meta.url).href;

/** Starts a mesh that lasts until the end of the test. */
export async function openFrozen(
  formatVersion: number,
  source: Source = "disks and Redis",
): Promise<{ mesh: MixedMesh; contents: Contents }> {
  buildCli();
  const file = frozenFile("mesh", formatVersion);
  const contents = await readContents(file);
  const hasDisks = source === "disks and Redis" || source === "disks";
  const mesh = await MixedMesh.create(hasDisks ? contents.nodeIds : ["n1"]);
  resumeClock(mesh, contents.frozenAtMs);
  onTestFinished(() => mesh.close());
  mesh.env["TASKMESH_TOKEN"] = contents.adminToken;
  mesh.configure(contents.settings);

  await extract({ file, cwd: mesh.folder, preserveOwner: false });
  if (!hasDisks) rmSync(mesh.dataDir, { recursive: true });
  if (source === "disks and Redis" || source === "Redis") await restoreRedis(mesh);
  if (source === "Redis") await mesh.cli(packageRoot, "recover", "--from-redis", "--yes");
  if (source === "backup") await restoreBackup(mesh);
  await mesh.startAll(packageRoot);
  return { mesh, contents };
}

/**
 * So that frozen data never ages, this process and the mesh's Node.js processes run on a clock that starts a minute
 * after the release stopped. It lasts until the end of the test.
 */
export function resumeClock(mesh: MixedMesh, frozenAtMs: number): void {
  const offsetMs = frozenAtMs + DOWNTIME_MS - Date.now();
  onTestFinished(shiftClock(offsetMs));
  mesh.env["CLOCK_OFFSET_MS"] = String(offsetMs);
  mesh.env["NODE_OPTIONS"] = `--import ${CLOCK_PRELOAD}`;
}

async function readContents(file: string): Promise<Contents> {
  let text = "";
  await list({ file, onEntry: async (entry) => void (text = await entry.text()) }, [
    FILES.contents,
  ]);
  return JSON.parse(text) as Contents;
}

async function restoreBackup(mesh: MixedMesh): Promise<void> {
  const file = path.join(mesh.folder, "backup.tgz");
  writeFileSync(file, gzipSync(readFileSync(path.join(mesh.folder, FILES.backup))));
  await mesh.cli(packageRoot, "recover", "--from-backup", file, "--yes");
}

async function restoreRedis({ folder, redis }: MixedMesh): Promise<void> {
  const keys = decode(readFileSync(path.join(folder, FILES.redis))) as [string, Uint8Array][];
  await redis.withClient((client) =>
    Promise.all(keys.map(([key, value]) => client.restore(key, 0, Buffer.from(value)))),
  );
}
