// Rejects the objects of BullMQ 5 or older. Such a copy has no backend that could be replaced, so its jobs would stay on
// Redis, out of reach of the workers on the mesh.
import { readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { type BullmqObject, interceptField } from "./copies.js";

/** Every release assigns the first in its queues, workers and listeners, and the second in its flow producers. */
const FIELDS = ["toKey", "queueKeys"];
/** The stack from `constructorFile` to BullMQ's constructor: itself, the interceptor and the setter. */
const OWN_FRAMES = 3;

/** @param redisQueues returns the queues that the application wants on Redis anyway */
export function rejectOldCopies(redisQueues: () => readonly string[]): void {
  for (const field of FIELDS)
    interceptField(field, "report", (object, value) => {
      if (!isOld(object)) return value;
      const { name } = object;
      if (name === undefined ? redisQueues().length > 0 : redisQueues().includes(name))
        return value;
      object.connection.close(true).catch(() => undefined);
      const user = name === undefined ? "a flow producer" : `the queue "${name}"`;
      throw new Error(
        `${describeCopy(constructorFile())} cannot use a mesh for ${user}, because only BullMQ 6 can. ` +
          'Override "bullmq" with "^6.2.0" in package.json or pnpm-workspace.yaml, and set TASKMESH_BULLMQ_COMPAT=5. ' +
          "To leave its queues on Redis, list them in TASKMESH_BULLMQ_REDIS_QUEUES.",
      );
    });
}

interface OldObject extends BullmqObject {
  readonly connection: { close(force: boolean): Promise<void> };
}

function isOld(object: BullmqObject): object is OldObject {
  return "connection" in object && "waitUntilReady" in object && !Object.hasOwn(object, "backend");
}

function constructorFile(): string | undefined {
  const { stackTraceLimit } = Error;
  const prepareStackTrace: unknown = Reflect.get(Error, "prepareStackTrace");
  try {
    Error.stackTraceLimit = OWN_FRAMES + 1;
    Error.prepareStackTrace = (_, frames) => frames[OWN_FRAMES]?.getFileName() ?? undefined;
    const file = new Error("locates the caller").stack;
    return file?.startsWith("file:") === true ? fileURLToPath(file) : file;
  } finally {
    Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  }
}

function describeCopy(file = "an unknown file"): string {
  const folder = /^(.*)[\\/]dist[\\/](?:(?:cjs|esm)[\\/])?classes[\\/][\w-]+\.js$/.exec(file)?.[1];
  const version = folder === undefined ? undefined : versionIn(folder);
  return version === undefined
    ? `The copy of BullMQ 5 or older that is bundled in ${file}`
    : `BullMQ ${version} in ${folder}`;
}

function versionIn(folder: string): string | undefined {
  try {
    const manifest = readFileSync(path.join(folder, "package.json"), "utf8");
    return (JSON.parse(manifest) as { version?: string }).version;
  } catch {
    return undefined;
  }
}
