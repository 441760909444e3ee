// Has a release write the data of a mesh, and packs that with the release's responses.
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { gunzipSync } from "node:zlib";
import { encode } from "@msgpack/msgpack";
import { COMPACTING } from "../../support/compacting.js";
import { waitFor } from "../../support/wait-for.js";
import { pack } from "./frozen-files.js";
import { type Contents, FILES, type Phase } from "./frozen-mesh.js";
import { MixedMesh, NODE_IDS, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import { buildRelease, type Release } from "./releases.js";
import { routesOfBilling, writeBilling } from "./stored-billing.js";
import { writeJobs } from "./stored-jobs.js";
import { routesOfLimits, writeLimits } from "./stored-limits.js";
import { writeMessages } from "./stored-messages.js";
import { routesOfTasks, writeTasks } from "./stored-tasks.js";
import { enableTokens, TOKEN_FILES, writeSessions, writeTokens } from "./stored-tokens.js";
import {
  routesOfWorkflows,
  startShortSleep,
  startWorker,
  waitUntilSuspensionsAreFinal,
  writeWorkflows,
} from "./stored-workflows.js";
import { suspendHandlers } from "./suspended-handlers.js";

/** The first format whose release had each feature. */
const SINCE = { security: 2, backups: 2, steps: 3, bullmq: 4, celery: 5, replicas: 8, tenants: 9 };
const KEYS_FILE = "keys.json";

export async function freezeMesh(release: Release, file: string): Promise<void> {
  const has = (feature: keyof typeof SINCE): boolean => release.formatVersion >= SINCE[feature];
  const build = await buildRelease(release);
  // A follower stores the same formats, so one node is enough for the releases that cannot be upgraded node by node.
  const mesh = await MixedMesh.create(has("replicas") ? NODE_IDS : ["n1"]);
  const writePhase = async (name: string): Promise<Phase> => {
    if (has("steps")) await startWorker(mesh, build, "released");
    return {
      tasks: await writeTasks(mesh, release, name),
      ...(has("security") && { tokens: await writeTokens(mesh, build, name) }),
      ...(has("steps") && { workflows: await writeWorkflows(mesh, name) }),
      ...(has("bullmq") && { jobs: await writeJobs(mesh, build, name) }),
      ...(has("celery") && { messages: await writeMessages(mesh, release, name) }),
      ...(has("tenants") && {
        limits: await writeLimits(mesh, name),
        sessions: await writeSessions(mesh, build, name),
        billing: await writeBilling(mesh, build),
      }),
    };
  };
  try {
    let settings = {};
    if (has("security")) {
      await mesh.cli(build, "keys", "new");
      settings = { encryption: { keysFile: KEYS_FILE }, access: await enableTokens(mesh, build) };
    }
    mesh.configure({ ...settings, raft: { segmentBytes: COMPACTING.segmentBytes } });
    await mesh.startAll(build);
    if (release.formatVersion > 1)
      await waitFor("the format is active", () => mesh.http.supportsVersion(release.formatVersion));
    const snapshot = await writePhase("snapshot");
    await compactLog(mesh, build, settings);

    // With the default snapshot interval, what follows is only in the log.
    mesh.configure(settings);
    await mesh.startAll(build);
    const log = await writePhase("log");
    const handlers = has("steps") ? await suspendHandlers(mesh, release) : [];
    if (has("steps")) await waitUntilSuspensionsAreFinal();
    const shortSleepId = has("steps") ? await startShortSleep(mesh) : undefined;

    const responses = await recordResponses(mesh, [snapshot, log]);
    if (has("backups")) await backUp(mesh, build);
    await mesh.killAll();
    await dumpRedis(mesh);
    const contents: Contents = {
      ...{ frozenAtMs: Date.now(), nodeIds: [...mesh.nodeIds], settings },
      adminToken: mesh.env["TASKMESH_TOKEN"],
      ...{ snapshot, log, handlers, shortSleepId, responses },
    };
    writeFileSync(path.join(mesh.folder, FILES.contents), JSON.stringify(contents, null, 2));
    await pack(file, mesh.folder, [
      ...[FILES.contents, FILES.redis, path.basename(mesh.dataDir)],
      ...(has("security") ? [KEYS_FILE, ...Object.values(TOKEN_FILES)] : []),
      ...(has("backups") ? [FILES.backup] : []),
    ]);
  } finally {
    await mesh.close();
  }
}

/** Has every node take a snapshot and delete the segments that hold the entries so far. Stops the mesh. */
async function compactLog(mesh: MixedMesh, build: string, settings: object): Promise<void> {
  const { http, dataDir } = mesh;
  const segments = (): string[] =>
    readdirSync(dataDir, { recursive: true, encoding: "utf8" }).filter((name) =>
      /log-\d+$/.test(name),
    );
  const append = (count: number) =>
    http.expectOk("PUT", "/queues/filler", { weight: 1 + (count % 2) });
  // A large task fills the current segment. It is dropped before the snapshot, which keeps the archive small.
  const data = { times: 9, padding: "x".repeat(COMPACTING.segmentBytes) };
  const { id } = await http.submit({ type: "fail", data, maxAttempts: 1 });
  await http.waitUntilFinished(id);
  const full = segments().filter(
    (name) => statSync(path.join(dataDir, name)).size > COMPACTING.segmentBytes,
  );
  // Format 1 could not, but it had no encryption, so the padding compresses.
  await http.call("DELETE", `/dead-letters?ids=${id}`);
  for (let count = 0; count < COMPACTING.keepEntries; count++) await append(count);

  await mesh.killAll();
  mesh.configure({ ...settings, raft: COMPACTING });
  await mesh.startAll(build);
  await waitFor("the log is compacted", () => !segments().some((name) => full.includes(name)));
  await mesh.killAll();
}

async function recordResponses(
  { http }: MixedMesh,
  phases: readonly Phase[],
): Promise<Contents["responses"]> {
  const { commitIndex } = await http.cluster();
  await waitFor("Redis and every node have the whole log", async () => {
    const { redisAppliedIndex, members } = await http.cluster();
    return Math.min(redisAppliedIndex, ...members.map((one) => one.matchIndex)) >= commitIndex;
  });
  const routes = phases.flatMap(({ tasks, workflows, messages = [], limits, billing }) => [
    ...routesOfTasks(tasks),
    ...(workflows === undefined ? [] : routesOfWorkflows(workflows)),
    ...(limits === undefined ? [] : routesOfLimits(limits)),
    ...(billing === undefined ? [] : routesOfBilling(billing)),
    ...messages.map(({ taskId }) => `/tasks/${taskId}`),
  ]);
  const responses: Record<string, object> = {};
  for (const route of routes) responses[route] = await http.expectOk("GET", route);
  return responses;
}

/** Stores the backup without its compression, because it repeats the data directory. */
async function backUp(mesh: MixedMesh, build: string): Promise<void> {
  await mesh.cli(build, "backup", "backup.tgz", "--id", "n1");
  const backup = gunzipSync(readFileSync(path.join(mesh.folder, "backup.tgz")));
  writeFileSync(path.join(mesh.folder, FILES.backup), backup);
}

async function dumpRedis({ folder, redis }: MixedMesh): Promise<void> {
  // The archive compresses better, together with the snapshots.
  await redis.set("rdbcompression", "no");
  const keys: [string, Buffer][] = [];
  await redis.withClient(async (client) => {
    for (const key of (await client.keys("*")).sort()) {
      // Registry records expire within seconds of their process.
      const ttlMs = await client.pttl(key);
      if (ttlMs === -1 || ttlMs > WAIT_TIMEOUT_MS) keys.push([key, await client.dumpBuffer(key)]);
    }
  });
  writeFileSync(path.join(folder, FILES.redis), encode(keys));
}
