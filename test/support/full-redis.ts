// Makes the Redis of a mesh full, by lowering its maxmemory to far less than it uses.
import { Redis } from "ioredis";
import type { MeshProcess } from "./mesh-process.js";
import { waitFor } from "./wait-for.js";

/** A ballast keeps maxmemory high enough for the event history and the finished tasks that tests read. */
const BALLAST = { key: "test:ballast", bytes: 48 * 1_048_576 };
const MAX_BYTES = 32 * 1_048_576;

/** Resolves once the mesh rejects producers. The returned function resolves once it accepts them again. */
export async function fillRedis(
  mesh: MeshProcess,
  url = mesh.redis().url,
): Promise<() => Promise<void>> {
  const setFull = async (isFull: boolean): Promise<void> => {
    const redis = new Redis(url);
    if (isFull) await redis.setrange(BALLAST.key, BALLAST.bytes, "x");
    await redis.config("SET", "maxmemory", isFull ? MAX_BYTES : 0);
    redis.disconnect();
    await waitFor(`Redis is ${isFull ? "full" : "no longer full"}`, async () => {
      // Memory is checked before the task is looked up.
      const { status, body } = await mesh.http.call(
        "POST",
        `/tasks/${"0".repeat(26)}/events/probe`,
        "1",
      );
      return isFull ? JSON.stringify(body).includes("maxmemory") : status === 404;
    });
  };
  await setFull(true);
  return () => setFull(false);
}
