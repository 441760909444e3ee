// Takes a node's scheduled backups and deletes the old ones. The file names are the only state, so the schedule
// survives restarts. The node publishes the outcome in its registry record, from which the leader reports problems.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, readdir, rename, rm, stat, statfs } from "node:fs/promises";
import { constants, getPriority, setPriority } from "node:os";
import path from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { VERSION } from "../../platform/config/version.js";
import { MAX_BACKUP_ERROR_LENGTH } from "../../platform/discovery/records.js";
import type { RecordChange } from "../../platform/discovery/registry-writer.js";
import type { NodeContext } from "../context/node-context.js";
import type { BackupJob } from "./backup-process.js";
import { fsyncPath } from "./disks.js";

const PROCESS_FILE = fileURLToPath(
  new URL("../../../dist/node/recovery/backup-process.js", import.meta.url),
);
/** The folder is read again after this time, and a failed backup is retried. */
const MAX_PAUSE_MS = 60_000;
const CATCH_UP_POLL_MS = 250;
/** A backup is overdue once it is late by one interval, within these limits. */
const GRACE = { minMs: 10_000, maxMs: 900_000 };
const MIB = 1024 * 1024;
/** Room for the copy, its archive and the node's next snapshot, because the log may be on the same disk. */
const FREE_SPACE = { copies: 3, reserveBytes: 256 * MIB };
/** What follows the mesh name and node ID: the time in UTC and the mesh ID. */
const NAME_SUFFIX = /^(\d{4}-\d\d-\d\dT\d\d)(\d\d)(\d\d\.\d{3}Z)-(\w+)\.tgz$/;

interface StoredBackup {
  readonly file: string;
  readonly atMs: number;
  readonly meshId: string;
}

export class BackupSchedule {
  readonly #node: NodeContext;
  readonly #folder: string;
  readonly #prefix: string;
  readonly #stopping = new AbortController();
  readonly #running: Promise<void> | undefined;

  /** Starts the schedule, if one is configured. */
  constructor(node: NodeContext) {
    const { backups, nodes, mesh } = node.config;
    this.#node = node;
    this.#folder = backups.folder ?? path.join(nodes.dataDir, "backups");
    this.#prefix = `${mesh}-${node.id}-`;
    if (backups.intervalMs !== undefined) this.#running = this.#run(backups.intervalMs);
  }

  /** Abandons a backup that is in progress. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#running;
  }

  async #run(intervalMs: number): Promise<void> {
    const { meshId, logger } = this.#node;
    const { signal } = this.#stopping;
    const graceMs = Math.min(GRACE.maxMs, Math.max(GRACE.minMs, intervalMs));
    // This stands if the folder hangs, as a network mount can.
    this.#publish({ backupDeadlineMs: Date.now() + graceMs });
    while (!signal.aborted) {
      let pauseMs: number;
      try {
        await mkdir(this.#folder, { recursive: true, mode: 0o700 });
        const latest = (await this.#list()).find((backup) => backup.meshId === meshId);
        const dueAtMs = latest === undefined ? Date.now() : latest.atMs + intervalMs;
        this.#publish({ backupAtMs: latest?.atMs, backupDeadlineMs: dueAtMs + graceMs });
        pauseMs = Math.max(0, dueAtMs - Date.now());
        if (pauseMs === 0) {
          await this.#waitUntilCurrent();
          logger.info({ file: await this.#backUp() }, "wrote a scheduled backup");
        }
        await this.#prune();
        this.#publish({ backupError: undefined });
      } catch (error) {
        if (this.#stopping.signal.aborted) return;
        const reason = error instanceof Error ? error.message : String(error);
        logger.error({ reason }, "the scheduled backup failed; will retry");
        this.#publish({ backupError: reason.slice(0, MAX_BACKUP_ERROR_LENGTH) });
        pauseMs = intervalMs;
      }
      await sleep(Math.min(pauseMs, MAX_PAUSE_MS), undefined, { signal }).catch(() => undefined);
    }
  }

  /**
   * Waits until this node's disk has every entry that the leader has committed. A node that is partitioned or
   * catching up would otherwise replace good backups with stale ones.
   */
  async #waitUntilCurrent(): Promise<void> {
    const { raft } = this.#node;
    const { signal } = this.#stopping;
    for (;;) {
      const index = await raft.readIndex().catch(() => Infinity);
      await sleep(CATCH_UP_POLL_MS, undefined, { signal });
      const { persistedIndex, commit } = raft.status();
      if (Math.min(persistedIndex, commit) >= index) return;
    }
  }

  async #backUp(): Promise<string> {
    const { config, id, meshId } = this.#node;
    const folder = path.join(config.nodes.dataDir, "nodes", id);
    const name = `${this.#prefix}${new Date().toISOString().replaceAll(":", "")}-${meshId}.tgz`;
    // The name is fixed, so that the next backup removes what a killed one left.
    const workDir = path.join(this.#folder, `.${this.#prefix}partial`);
    const [draft, file] = [path.join(workDir, name), path.join(this.#folder, name)];
    await rm(workDir, { recursive: true, force: true });
    await requireFreeSpace(folder, this.#folder);
    await mkdir(workDir, { mode: 0o700 });
    try {
      const job = { folder, file: draft, mesh: config.mesh, version: VERSION };
      await runInProcess(job, this.#stopping.signal);
      await rename(draft, file);
      await fsyncPath(this.#folder);
      return file;
    } finally {
      await rm(workDir, { recursive: true, force: true });
    }
  }

  async #prune(): Promise<void> {
    for (const { file } of (await this.#list()).slice(this.#node.config.backups.keep))
      await rm(file, { force: true });
  }

  /**
   * This node's backups of this mesh and of those that it replaced, newest first. A mesh that bootstrapped on
   * empty disks has another ID, so it leaves the lost mesh's backups alone. Files dated in the future by a wrong
   * clock are skipped, because they would suspend the schedule and displace newer ones.
   */
  async #list(): Promise<StoredBackup[]> {
    const meshIds = [this.#node.meshId, ...(this.#node.storage.identity?.supersedes ?? [])];
    return (await readdir(this.#folder))
      .filter((name) => name.startsWith(this.#prefix))
      .map((name) => {
        const [, hour, minute, second, meshId = ""] =
          NAME_SUFFIX.exec(name.slice(this.#prefix.length)) ?? [];
        const atMs = Date.parse([hour, minute, second].join(":"));
        return { file: path.join(this.#folder, name), atMs, meshId };
      })
      .filter(({ atMs, meshId }) => meshIds.includes(meshId) && atMs <= Date.now())
      .sort((a, b) => b.atMs - a.atMs);
  }

  #publish(change: RecordChange): void {
    // The writer logs a rejected registration, and retries with each heartbeat.
    this.#node.writer.update(change).catch(() => undefined);
  }
}

async function requireFreeSpace(source: string, target: string): Promise<void> {
  let neededBytes = FREE_SPACE.reserveBytes;
  for (const name of await readdir(source)) {
    // Compaction may have removed the file.
    const stats = await stat(path.join(source, name)).catch(() => undefined);
    neededBytes += FREE_SPACE.copies * (stats?.size ?? 0);
  }
  const { bavail, bsize } = await statfs(target);
  if (bavail * bsize >= neededBytes) return;
  throw new Error(
    `${target} needs ${Math.ceil(neededBytes / MIB)} MiB of free space: free some, or change backups.folder`,
  );
}

async function runInProcess(job: BackupJob, signal: AbortSignal): Promise<void> {
  signal.throwIfAborted();
  const child = spawn(process.execPath, [PROCESS_FILE, JSON.stringify(job)], {
    stdio: ["pipe", "pipe", "inherit"],
    // Modules that the node preloads, such as a tracing agent, must not run again.
    env: { ...process.env, NODE_OPTIONS: "" },
  });
  const kill = (): void => void child.kill("SIGKILL");
  signal.addEventListener("abort", kill);
  try {
    // Compression must not delay the node.
    if (child.pid !== undefined)
      setPriority(child.pid, Math.max(getPriority(), constants.priority.PRIORITY_BELOW_NORMAL));
    const [, reason] = await Promise.all([once(child, "close"), text(child.stdout)]);
    if (child.exitCode === 0) return;
    throw new Error(reason || `its process exited with ${child.signalCode ?? child.exitCode}`);
  } finally {
    signal.removeEventListener("abort", kill);
  }
}
