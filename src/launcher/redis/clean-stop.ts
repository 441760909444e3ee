// Stops a Redis of a group so that it resumes replication after its next start, without a full sync.
import { setTimeout as sleep } from "node:timers/promises";
import { isErrorReply } from "../../platform/redis/error-reply.js";
import type { SentinelGroup } from "../../platform/redis/endpoint.js";
import { OnDemandClient, serverEndpoint } from "../../platform/redis/sentinel.js";
import { recordDump, removeDump } from "./data-files.js";
import { freeBytesIn } from "./disk-space.js";
import type { LocalServer } from "./local-server.js";
import { readRedisFacts } from "./server-facts.js";

/** Sentinel never promotes a replica with this priority. The other supervisors read it as "stopping". */
const STOPPING_PRIORITY = "0";
/** About as long as the primary's machine may take to stop its gateway and node. */
const PRIMARY_STOP_MS = 20_000;
/** A primary that is silent for this long is saving its dump, so its stream has ended. */
const PRIMARY_SILENCE_MS = 1_000;
/** The next start needs room for the dump and a new append-only file, and the node for its log. */
const SPARE_COPIES = 3;
const POLL_MS = 100;

export async function announceStop(redis: LocalServer): Promise<void> {
  await redis.call((client) => client.config("SET", "replica-priority", STOPPING_PRIORITY));
}

/**
 * If all machines stop together, the replicas stop last. A restarted primary has no backlog, so only a replica that
 * has its whole stream can resume.
 */
export async function outlastPrimary(redis: LocalServer, group: SentinelGroup): Promise<void> {
  const { link } = await redis.call(readRedisFacts);
  if (link?.state !== "up") return;
  const primary = new OnDemandClient(serverEndpoint(group, link.primary), PRIMARY_SILENCE_MS);
  const isStopping = (): Promise<boolean> =>
    primary
      .run(async (client) => {
        const [, priority] = (await client.call("CONFIG", "GET", "replica-priority")) as string[];
        return priority === STOPPING_PRIORITY && (await readRedisFacts(client)).link === undefined;
      })
      .catch(() => false);
  const deadlineMs = performance.now() + PRIMARY_STOP_MS;
  while (performance.now() < deadlineMs && (await isStopping())) await sleep(POLL_MS);
  primary.disconnect();
}

/**
 * Saves a dump and stops Redis. It leaves Redis running if a dump would be of no use.
 * @param deadlineMs on the monotonic clock. A save that has not finished by then is abandoned.
 * @throws if there is no dump. The append-only file is intact in any case.
 */
export async function saveAndStop(redis: LocalServer, deadlineMs: number): Promise<void> {
  const { hasKeys, hasStream, loadedFraction, link, usedBytes } = await redis.call(readRedisFacts);
  // A replica that has not copied the primary yet is empty, and its append-only file is not.
  if (!hasKeys || !hasStream || loadedFraction !== undefined || link?.state === "copying") return;
  const timeLeftMs = (): number => Math.max(1, Math.round(deadlineMs - performance.now()));
  await removeDump(redis.folder);
  // Compression can make the save four times as long.
  if ((await freeBytesIn(redis.folder)) > SPARE_COPIES * usedBytes) {
    await redis.call((client) => client.config("SET", "rdbcompression", "no"));
  }
  // This syncs the file. Redis would also reject SHUTDOWN while it writes its first one.
  await redis.call((client) => client.config("SET", "appendonly", "no"), timeLeftMs());
  redis.child.expectExit();
  const failure = await redis
    .call((client) => client.call("SHUTDOWN", "SAVE"), timeLeftMs())
    .catch((error: unknown) => error);
  await redis.child.kill();
  // Success closes the connection without a reply.
  if (await recordDump(redis.folder)) return;
  throw isErrorReply(failure) ? new Error(`saving failed; see ${redis.log.file}`) : failure;
}
