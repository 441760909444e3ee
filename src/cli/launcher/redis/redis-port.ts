// Chooses the port of the Redis that `up` starts. Without a configured port, it picks one once and reuses it
// for that data folder, so that tools find Redis at the same address.
import { checkPorts, findFreePortRange } from "../ports.js";
import { isAlive } from "../../../lock/holder.mjs";
import { type RedisInfo, readRedisInfo } from "./redis-info.js";

const HOST = "127.0.0.1";

/**
 * @param folder the Redis data folder
 * @param configured `redis.port`
 * @param report reports any wait for the port
 * @throws ExitError if another process listens on the port
 */
export async function chooseRedisPort(
  folder: string,
  configured: number | undefined,
  report: (line: string) => void,
): Promise<number> {
  const previous = readRedisInfo(folder);
  const previousPort = previous === undefined ? undefined : portOf(previous);
  const port = configured ?? previousPort ?? (await findFreePortRange(1));
  // The port may be in use by this mesh's leftover Redis, which is stopped before the new one starts.
  const isUsedByLeftover = previous !== undefined && port === previousPort && isAlive(previous);
  const setting = `TASKMESH_REDIS_PORT or redis.port`;
  if (!isUsedByLeftover) await checkPorts([{ host: HOST, port, setting }], report);
  return port;
}

function portOf({ url }: RedisInfo): number | undefined {
  const port = URL.canParse(url) ? Number(new URL(url).port) : 0;
  return port > 0 ? port : undefined;
}
