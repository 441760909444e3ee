// Tests that this build opens the data that each release wrote. The expected values are the release's own
// responses.
import { cpSync, readdirSync, rmSync } from "node:fs";
import path from "node:path";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { COMPACTING } from "../../support/compacting.js";
import { waitFor } from "../../support/wait-for.js";
import { PythonPackage } from "../languages/python-package.js";
import { MixedMesh, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import { BUILD_TIMEOUT_MS, buildRelease, hasHistory, type Release } from "./releases.js";
import {
  expectShortSleepFinished,
  startShortSleep,
  startWorker,
  StoredWorkflows,
  waitUntilSuspensionsAreFinal,
} from "./stored-workflows.js";
import {
  expectHandlersToContinue,
  type SuspendedHandler,
  suspendHandlers,
} from "./suspended-handlers.js";

const SECRET = "Zoë 注文 🧾 ".repeat(100);
const DAY_MS = 86_400_000;
/** After a recovery, no other node has data of the release. */
const RECOVERED_IDS = ["n1"];

const hasProvisionalSuspensions = (formatVersion: number): boolean => formatVersion >= 4;

interface Shared {
  readonly python: PythonPackage;
  /** By format. Each starts its release and writes the data, once. */
  readonly writers: Map<number, () => Promise<void>>;
  /** A name filter can skip a suite whose mesh the previous one has started. */
  readonly openMeshes: Set<MixedMesh>;
}

/** Call at the top level of a test file. */
export function storedDataTests(releases: readonly Release[], nodeIds: string[]): void {
  const shared: Shared = { python: new PythonPackage(), writers: new Map(), openMeshes: new Set() };
  afterAll(() => Promise.all([...shared.openMeshes].map((mesh) => mesh.close())));
  describe.skipIf(!hasHistory).each(releases)(
    "data of format $formatVersion (needs the git history)",
    { timeout: 3 * WAIT_TIMEOUT_MS },
    (release) => testsOf(release, nodeIds, shared),
  );
}

function testsOf(
  release: Release,
  nodeIds: string[],
  { python, writers, openMeshes }: Shared,
): void {
  // Format 1 had no encryption, metadata or backups.
  const isFormat2 = release.formatVersion >= 2;
  const isFormat3 = release.formatVersion >= 3;
  const encryption = isFormat2 ? { encryption: { keysFile: "keys.json" } } : {};
  let mesh: MixedMesh;
  let redisKeys: (readonly [string, Buffer])[];
  /** Responses of the release, by path. */
  const responses = new Map<string, object>();
  /** Older snapshots do not hold completed tasks: only Redis does. */
  const onlyInRedis = new Set<string>();
  const pausedIds: string[] = [];
  const keyedTask = { type: "process", data: 1, delayMs: DAY_MS, idempotencyKey: "order-1" };
  let keyedId: string;
  const workflows: StoredWorkflows[] = [];
  let handlers: SuspendedHandler[] = [];
  let shortSleepId: string | undefined;
  const routes = ["/queues/paused", "/schedules/leap"];
  const savedFolder = () => path.join(mesh.folder, "saved");

  /** Creates a task in every stable state. Returns their paths, the completed task's first. */
  async function writeTasks(): Promise<string[]> {
    const { http } = mesh;
    const task = { type: "process", data: SECRET, ...(isFormat2 && { metadata: { a: "b" } }) };
    const completed = await http.submit(task);
    const dead = await http.submit({ type: "fail", data: { times: 9 }, maxAttempts: 1 });
    const delayed = await http.submit({ ...task, delayMs: DAY_MS, priority: 8 });
    const pending = await http.submit({ ...task, queue: "paused" });
    const dependent = await http.submit({ ...task, after: [pending.id] });
    await Promise.all([http.waitUntilFinished(completed.id), http.waitUntilFinished(dead.id)]);
    pausedIds.push(pending.id, dependent.id);
    return [completed, dead, delayed, pending, dependent].map(({ id }) => `/tasks/${id}`);
  }

  /** Returns the paths of the suspended tasks. */
  async function writeWorkflows(oldBuild: string, key: string): Promise<string[]> {
    if (!isFormat3) return [];
    await startWorker(mesh, oldBuild, "released");
    const written = await StoredWorkflows.write(mesh, key);
    workflows.push(written);
    return written.routes;
  }

  const hasSnapshot = (id: string) =>
    readdirSync(path.join(mesh.dataDir, "nodes", id), { recursive: true, encoding: "utf8" }).some(
      (name) => /snapshot-\d+-\d+$/.test(name),
    );

  async function writeData(): Promise<void> {
    buildCli();
    const oldBuild = await buildRelease(release);
    mesh = await MixedMesh.create(nodeIds);
    openMeshes.add(mesh);
    const { http } = mesh;
    if (isFormat2) await mesh.cli(oldBuild, "keys", "new");
    mesh.configure({ ...encryption, raft: COMPACTING });
    await mesh.startAll(oldBuild);
    if (isFormat2)
      await waitFor("the format is active", () => http.supportsVersion(release.formatVersion));
    await http.expectOk("PUT", "/queues/paused", { concurrency: 3, weight: 2 });
    await http.expectOk("POST", "/queues/paused/pause");
    await http.expectOk("PUT", "/schedules/leap", {
      cron: "30 5 29 2 *",
      timezone: "Europe/Berlin",
      task: { type: "process", data: SECRET, maxAttempts: 4 },
    });
    keyedId = (await http.submit(keyedTask)).id;
    const inSnapshot = [...(await writeTasks()), ...(await writeWorkflows(oldBuild, "snapshot"))];
    if (release.formatVersion < 5) onlyInRedis.add(inSnapshot[0] ?? "");
    // Fill several segments, so that the beginning of the log is deleted.
    for (let count = 0; count < 100 || !nodeIds.every(hasSnapshot); count++) {
      await http.submit({ type: "process", data: SECRET });
    }
    await waitFor("only paused and ordered tasks are pending", async () => {
      const { pending, running } = await http.counts();
      return pending === 1 + (isFormat3 ? StoredWorkflows.PENDING_TASKS : 0) && running === 0;
    });

    // With the default snapshot interval, what follows is only in the log.
    await mesh.killAll();
    mesh.configure(encryption);
    await mesh.startAll(oldBuild);
    const inLog = [...(await writeTasks()), ...(await writeWorkflows(oldBuild, "log"))];
    if (isFormat3) handlers = await suspendHandlers(mesh, release);
    routes.unshift(...inSnapshot, ...inLog);
  }

  /** Records the release's responses and data, and stops it. */
  async function saveData(): Promise<void> {
    const { http } = mesh;
    const oldBuild = await buildRelease(release);
    if (hasProvisionalSuspensions(release.formatVersion)) await waitUntilSuspensionsAreFinal();
    if (isFormat3) shortSleepId = await startShortSleep(mesh);
    const { commitIndex } = await http.cluster();
    await waitFor("Redis and every node have the whole log", async () => {
      const { redisAppliedIndex, members } = await http.cluster();
      return Math.min(redisAppliedIndex, ...members.map((one) => one.matchIndex)) >= commitIndex;
    });
    for (const route of routes) {
      responses.set(route, await http.expectOk("GET", route));
    }
    if (isFormat2) await mesh.cli(oldBuild, "backup", "backup.tgz", "--id", "n1");
    await mesh.killAll();
    cpSync(mesh.dataDir, savedFolder(), { recursive: true });
    redisKeys = await mesh.redis.withClient(async (redis) => {
      const durableKeys: typeof redisKeys = [];
      for (const key of await redis.keys("*")) {
        // Registry records expire within seconds of their process.
        const ttlMs = await redis.pttl(key);
        if (ttlMs === -1 || ttlMs > WAIT_TIMEOUT_MS)
          durableKeys.push([key, await redis.dumpBuffer(key)]);
      }
      return durableKeys;
    });
  }

  let writing: Promise<void> | undefined;
  let saving: Promise<void> | undefined;
  const writeOnce = (): Promise<void> => {
    writing ??= writeData();
    // Its own suite reports a failure.
    (saving ??= writing.then(saveData)).catch(() => undefined);
    return writing;
  };
  writers.set(release.formatVersion, writeOnce);

  beforeAll(() => writeOnce().then(() => saving), BUILD_TIMEOUT_MS);
  // The next release must idle for over a minute, which it can do during this suite.
  beforeAll(async () => {
    const next = release.formatVersion + 1;
    if (hasProvisionalSuspensions(next))
      await writers
        .get(next)?.()
        .catch(() => undefined);
  }, BUILD_TIMEOUT_MS);
  beforeEach(async () => {
    rmSync(mesh.dataDir, { recursive: true, force: true });
    await mesh.redis.flush();
  });
  afterEach(() => mesh.killAll());
  afterAll(async () => {
    if (openMeshes.delete(mesh)) await mesh.close();
  });

  const restoreDisks = () => cpSync(savedFolder(), mesh.dataDir, { recursive: true });
  const restoreRedis = () =>
    mesh.redis.withClient((redis) =>
      Promise.all(redisKeys.map(([key, value]) => redis.restore(key, 0, value))),
    );

  async function expectDataIntact(ids: string[], except = new Set<string>()): Promise<void> {
    const { http } = mesh;
    await mesh.startAll(packageRoot, ids);
    for (const [route, response] of responses) {
      if (except.has(route)) continue;
      await expect.poll(() => http.expectOk("GET", route)).toMatchObject(response);
    }
    if (isFormat3) await startWorker(mesh, packageRoot, "current");
    expect((await http.submit(keyedTask)).id).toBe(keyedId);
    await http.expectOk("POST", "/queues/paused/resume");
    for (const id of pausedIds) {
      expect((await http.waitUntilFinished(id)).result).toEqual({
        output: `Processed: ${SECRET}`,
      });
    }
    for (const written of workflows) await written.expectToContinue();
    if (shortSleepId !== undefined)
      expectShortSleepFinished(await http.waitUntilFinished(shortSleepId));
    expect(await http.expectOk("POST", "/cluster/verify")).toMatchObject({ contradictions: [] });
  }

  test("opens from the data directories and Redis", async () => {
    restoreDisks();
    await restoreRedis();
    await expectDataIntact(nodeIds);
    if (isFormat3) await expectHandlersToContinue(mesh, handlers, python.interpreter);
  });

  test("opens from snapshots and logs with an empty Redis", async () => {
    restoreDisks();
    await expectDataIntact(nodeIds, onlyInRedis);
  });

  if (isFormat2) {
    test("opens from a backup", async () => {
      await mesh.cli(packageRoot, "recover", "--from-backup", "backup.tgz", "--yes");
      await expectDataIntact(RECOVERED_IDS, onlyInRedis);
    });

    test("opens from Redis alone", async () => {
      await restoreRedis();
      await mesh.cli(packageRoot, "recover", "--from-redis", "--yes");
      await expectDataIntact(RECOVERED_IDS);
    });
  }
}
