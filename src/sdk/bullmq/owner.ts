// Keeps two applications out of one queue. On Redis, their servers or databases separate them, so a queue records the
// Redis of its first writer and rejects any other. A namespace names the application, and replaces that check.
import { invalidField } from "../../rpc/calls/client-errors.js";
import { isSet, not, writeJson } from "./changes.js";
import type { MeshQueue } from "./mesh-queue.js";
import { DEFAULT_NAMESPACE, NAMESPACE_VARIABLE } from "./namespace.js";
import { IMPORT_PREFIX } from "./standby.js";

/** The variables that hold the Redis of a queue, and the database number that release 0.6 recorded instead. */
export const OWNER_KEYS = {
  application: ["bullmq-redis", "bullmq-database"],
  import: [`${IMPORT_PREFIX}redis`, `${IMPORT_PREFIX}database`],
} as const;
type Writer = keyof typeof OWNER_KEYS;
/** A Redis, or only the number of its database. */
type Owner = string | number | undefined;

const LOCAL_HOST = /^(|localhost|127\.0\.0\.1|0\.0\.0\.0|::1)$/;
const DEFAULT_REDIS = "localhost:6379/0";

/** The fields of ioredis, node-redis and Valkey GLIDE that select a database. */
interface Address {
  readonly url?: string | undefined;
  readonly host?: string | undefined;
  readonly port?: number | string | undefined;
  readonly path?: string | undefined;
  readonly socket?: Address;
  readonly sentinels?: readonly Address[];
  readonly name?: string;
  readonly addresses?: readonly Address[];
  readonly db?: number | string | undefined;
  readonly database?: number;
  readonly databaseId?: number;
}

interface Client {
  readonly options?: Address;
  readonly startupNodes?: readonly (Address | string | number)[];
}

/**
 * Returns "SERVER,SERVER/DATABASE", without credentials.
 * @param connection BullMQ's option, which may be a client
 */
export function redisOf(connection: unknown): string {
  const { options, startupNodes } = (connection ?? {}) as Client;
  const address = addressOf(options ?? connection ?? {});
  const { sentinels, name, addresses, db, database, databaseId } = address;
  const nodes = startupNodes ?? sentinels ?? addresses ?? [address];
  const servers = nodes.map((node) => (sentinels ? `${name}@` : "") + serverOf(addressOf(node)));
  return `${servers.sort().join()}/${Number(db ?? database ?? databaseId) || 0}`;
}

/** As in ioredis, a URL overrides the other fields. */
function addressOf(given: Address | string | number): Address {
  if (typeof given === "number") return { port: given };
  const address = typeof given === "string" ? { url: given } : { ...given, ...given.socket };
  const { url: text } = address;
  if (!text) return address;
  const full = text.includes("://") ? text : `redis://${text}`;
  if (!URL.canParse(full)) return address;
  const { hostname, port, pathname, searchParams } = new URL(full);
  const db = (hostname && pathname.slice(1)) || (searchParams.get("db") ?? address.db);
  const host = hostname.replace(/^\[|\]$/g, "");
  return { ...address, db, ...(host ? { host, port: port || address.port } : { path: pathname }) };
}

function serverOf({ host, port, path }: Address): string {
  return path || `${(host ?? "").toLowerCase().replace(LOCAL_HOST, "localhost")}:${port || 6379}`;
}

function partsOf(redis: string): { servers: string[]; database: number } {
  const slash = redis.lastIndexOf("/");
  return { servers: redis.slice(0, slash).split(","), database: Number(redis.slice(slash + 1)) };
}

/** Two clients of a cluster or of Sentinel may each list only some of its servers. */
function isSame(owner: Owner, redis: string): boolean {
  const { servers, database } = partsOf(redis);
  if (typeof owner !== "string") return owner === database;
  const other = partsOf(owner);
  return other.database === database && other.servers.some((one) => servers.includes(one));
}

/** Whether an import may have reached this Redis at another address: through a tunnel, or at Sentinel's primary. */
function mayBeAlias(source: string, redis: string): boolean {
  const isLocal = (one: string): boolean => one.startsWith("localhost:");
  const isTunnel = isLocal(source) && (!isLocal(redis) || redis === DEFAULT_REDIS);
  return (isTunnel || redis.includes("@")) && isSame(partsOf(source).database, redis);
}

async function readOwner(queue: MeshQueue, writer: Writer): Promise<Owner> {
  const [redis, database] = await Promise.all(
    OWNER_KEYS[writer].map((key) => queue.read<string | number | null>(queue.variable(key))),
  );
  return redis?.value ?? database?.value ?? undefined;
}

/**
 * Returns whether the queue has recorded a Redis for this kind of writer.
 * @throws RefusedError "invalid_field" if it belongs to another Redis
 */
export async function checkOwner(
  queue: MeshQueue,
  writer: Writer,
  redis: string,
): Promise<boolean> {
  const [used, source] = await Promise.all([
    readOwner(queue, "application"),
    readOwner(queue, "import"),
  ]);
  const isImport = writer === "import";
  const owner = (isImport ? (source ?? used) : (used ?? source)) ?? redis;
  const isOwner =
    isSame(owner, redis) ||
    isSame(used, redis) ||
    (!isImport && used === undefined && mayBeAlias(String(owner), redis));
  if (isOwner || queue.namespace !== "") return typeof (isImport ? source : used) === "string";
  const setting = isImport ? "--namespace " : `${NAMESPACE_VARIABLE}=`;
  throw invalidField(
    "namespace",
    `is required, because the queue "${queue.name}" on the mesh belongs to the Redis ${typeof owner === "number" ? `database ${owner}` : owner}, not ${redis}. ` +
      `If this is the same application, use ${setting}${DEFAULT_NAMESPACE}, which keeps its jobs. ` +
      `If it is another, give it a namespace of its own, such as ${setting}billing`,
  );
}

/** Records the Redis of a queue that had none when it was checked. Only one of two applications can succeed. */
export async function recordOwner(queue: MeshQueue, writer: Writer, redis: string): Promise<void> {
  const variable = queue.variable(OWNER_KEYS[writer][0]);
  // The name is for an export, in case all jobs come from the outbox.
  const changes = [writeJson(variable, redis), ...queue.nameChanges()];
  const { applied } = await queue.transact(changes, { conditions: [not(isSet(variable))] });
  if (!applied) await checkOwner(queue, writer, redis);
}
