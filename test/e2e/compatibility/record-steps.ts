// Has each release up to 0.6.0 run the handlers of this directory, and stores their step records for the converter's unit test.
import { writeFileSync } from "node:fs";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import { Keyspace } from "../../../src/queue/redis/keyspace.js";
import { readOldRecords } from "../../../src/queue/redis/old-steps-check.js";
import { recordHistories, SINCE } from "./histories.js";
import { MixedMesh } from "./mixed-mesh.js";
import { buildRelease, type Release, RELEASE_WITH_OLD_STEPS, RELEASES } from "./releases.js";
import { suspendHandlers } from "./suspended-handlers.js";

const FIXTURE = new URL("../../unit/queue/old-steps.jsonl", import.meta.url);
const FIRST_FORMAT_WITH_STEPS = 3;

/** By the names of a task's records: its line. A later release adds a line only if those differ. */
const lines = new Map<string, string>();

async function record(release: Release): Promise<void> {
  const mesh = await MixedMesh.create(["n1"]);
  try {
    await mesh.startAll(await buildRelease(release));
    await mesh.http.expectOk("POST", "/queues/paused/pause");
    const tasks = [
      ...(await suspendHandlers(mesh, release)),
      ...(release.formatVersion < SINCE.workflows ? [] : await recordHistories(mesh, release)),
    ];
    await mesh.redis.withClient(async (redis) => {
      const keyspace = new Keyspace({ redis, keys: new RedisKeys("taskmesh") });
      for (const { type, name, id } of tasks) {
        const records = await readOldRecords(keyspace, id, () => true);
        const startMs = records[0]?.atMs ?? 0;
        const rows = records.map((one) => [
          one.kind,
          one.name,
          one.atMs - startMs,
          one.fence,
          one.durationMs ?? null,
          one.value,
        ]);
        const shape = records.map((one) => one.name.replace(/[0-9A-Z]{26}|\d+/g, ""));
        const key = JSON.stringify([type, name, shape]);
        if (!lines.has(key))
          lines.set(key, JSON.stringify({ format: release.formatVersion, type, name, rows }));
      }
    });
  } finally {
    await mesh.close();
  }
}

const withOldSteps = RELEASES.filter(
  ({ formatVersion }) =>
    formatVersion >= FIRST_FORMAT_WITH_STEPS &&
    formatVersion <= RELEASE_WITH_OLD_STEPS.formatVersion,
);
for (const release of withOldSteps.toReversed()) await record(release);
writeFileSync(FIXTURE, `${[...lines.values()].join("\n")}\n`);
