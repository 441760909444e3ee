// Passes the default backend on to the processes and threads of sandboxed processors. Each loads its own BullMQ, whose
// queues would otherwise write to Redis.
import { createRequire } from "node:module";
import path from "node:path";
import { getEnvironmentData, setEnvironmentData } from "node:worker_threads";
import type { BackendFactory, WorkerOptions } from "bullmq";
import { isPath, normalizePem, type PemSource } from "../../security/tls/pem-text.js";
import { resolveConnection } from "../client/connection-options.js";
import { knownMembers } from "../client/known-members.js";
import type { SessionOptions } from "./session.js";

export const FACTORY_OPTIONS = new WeakMap<BackendFactory, SessionOptions>();

/**
 * The environment variable of a process, or the environment data of a thread. An argument would expose the token.
 * It must not start with TASKMESH_, because the CLI rejects unknown variables with that prefix.
 */
const SETTINGS_KEY = "BULLMQ_TASKMESH_BACKEND";

/** The global symbol under which a sandbox holds its latest job. */
const JOB_SYMBOL = "taskmesh.sandboxedJob";

export interface SandboxedJob {
  readonly id: string;
  readonly queueQualifiedName: string;
}

interface Settings {
  readonly options: SessionOptions;
  /** The files from which packages are resolved. */
  readonly origins: readonly string[];
}

/**
 * Runs before the processor. It is text, because an application that bundles the SDK has no file to preload. The SDK
 * loads with the first queue, since most processors have none.
 */
const PRELOAD = `
import { createRequire } from "node:module";
import { getEnvironmentData } from "node:worker_threads";
const settings = getEnvironmentData("${SETTINGS_KEY}") ?? process.env.${SETTINGS_KEY};
const { options, origins = [] } = JSON.parse(settings ?? "{}");
function load(names, files) {
  for (const file of files) for (const name of names) {
    try { createRequire(file).resolve(name); } catch { continue; }
    return createRequire(file)(name);
  }
}
function createFactory() {
  const sdk = load(["taskmesh/bullmq", "taskmesh-sdk/bullmq"], origins);
  if (!sdk) throw new Error("the sandbox cannot find taskmesh: call setDefaultBackendFactory in the processor's file");
  return sdk.taskmeshBackend(options);
}
const bullmq = options && load(["bullmq"], [process.argv[1], ...origins]);
let factory;
if (bullmq && bullmq.getDefaultBackendFactory() === bullmq.createRedisBackend)
  bullmq.setDefaultBackendFactory((...args) => (factory ??= createFactory())(...args));
const processor = bullmq?.ChildProcessor?.prototype, start = processor?.start;
if (start) processor.start = function (job, ...rest) {
  globalThis[Symbol.for("${JOB_SYMBOL}")] = { id: job.id, queueQualifiedName: job.queueQualifiedName };
  return start.call(this, job, ...rest);
};
//# sourceURL=taskmesh-sandbox-preload
`;
const PRELOAD_FLAG = `--import=data:text/javascript,${encodeURIComponent(PRELOAD)}`;

/** The options that this sandbox has received from its worker. Undefined outside a sandbox. */
export function inheritedOptions(): SessionOptions | undefined {
  const text =
    (getEnvironmentData(SETTINGS_KEY) as string | undefined) ?? process.env[SETTINGS_KEY];
  return text === undefined ? undefined : (JSON.parse(text) as Settings).options;
}

/** Undefined outside a sandbox. */
export function sandboxedJob(): SandboxedJob | undefined {
  return Reflect.get(globalThis, Symbol.for(JOB_SYMBOL)) as SandboxedJob | undefined;
}

/** @param worker BullMQ's own copy of the options, from which it creates its pool of sandboxes next */
export function passToSandboxes(worker: WorkerOptions, factory: BackendFactory): void {
  const ownFile = typeof __filename === "string" ? __filename : undefined;
  const origins = [ownFile, process.argv[1], "package.json"].flatMap((file) =>
    file === undefined ? [] : path.resolve(file),
  );
  const bullmq = loadedBullmq(origins);
  const defaultFactory = bullmq?.getDefaultBackendFactory() ?? factory;
  // The application has moved only this worker, so its other queues stay on Redis.
  if (defaultFactory === bullmq?.createRedisBackend) return;
  // The default may be the application's own wrapper around the factory.
  const options = FACTORY_OPTIONS.get(defaultFactory) ?? FACTORY_OPTIONS.get(factory);
  if (options === undefined) return;
  const settings = (): string =>
    JSON.stringify({
      options: portableOptions(options),
      origins,
    } satisfies Settings);

  // BullMQ reads these getters immediately before it starts each sandbox.
  const { workerForkOptions: fork, workerThreadsOptions: thread } = worker;
  const workerForkOptions = {
    ...fork,
    get execArgv() {
      return withPreload(fork?.execArgv);
    },
    get env() {
      return { ...(fork?.env ?? process.env), [SETTINGS_KEY]: settings() };
    },
  };
  const workerThreadsOptions = {
    ...thread,
    get execArgv() {
      setEnvironmentData(SETTINGS_KEY, settings());
      return withPreload(thread?.execArgv);
    },
  };
  // The pool of sandboxes holds this object in an ordinary property, where a logger would find it.
  Object.defineProperty(workerForkOptions, "toJSON", { value: () => undefined });
  // Not enumerable, because BullMQ's telemetry serializes the options, and these contain secrets.
  for (const [name, value] of Object.entries({ workerForkOptions, workerThreadsOptions }))
    Object.defineProperty(worker, name, {
      value,
      enumerable: false,
      configurable: true,
      writable: true,
    });
}

interface Bullmq {
  readonly createRedisBackend: BackendFactory;
  getDefaultBackendFactory(): BackendFactory;
}

/** The application's BullMQ. The SDK cannot import it, because it must also load without it. */
function loadedBullmq(origins: readonly string[]): Bullmq | undefined {
  for (const origin of origins) {
    try {
      const loader = createRequire(origin);
      const loaded = loader.cache[loader.resolve("bullmq")]?.exports as Partial<Bullmq> | undefined;
      if (loaded?.getDefaultBackendFactory !== undefined) return loaded as Bullmq;
    } catch {
      // It is not installed there.
    }
  }
  return undefined;
}

/** As in BullMQ, a sandbox inherits the flags of its process by default, with a free port for the inspector. */
function withPreload(execArgv: readonly string[] | undefined): string[] {
  const flags =
    execArgv ??
    process.execArgv.map((flag) =>
      flag.replace(/^(--inspect(?:-brk|-port|-wait)?)(?:=.*)?$/, "$1=0"),
    );
  return [PRELOAD_FLAG, ...flags];
}

/** Returns options that survive JSON, and mean the same in another working directory and environment. */
function portableOptions(options: SessionOptions): SessionOptions {
  const { hint: _hint, ...connection } = resolveConnection(options);
  const { tls, token, nodes: seeds } = connection;
  const nodes = seeds && [...new Set([seeds, knownMembers(seeds)].flat())];
  return {
    ...({ ...options, ...connection, nodes } as SessionOptions),
    connectionString: undefined,
    token: typeof token === "object" ? { file: path.resolve(token.file) } : token,
    tls:
      typeof tls === "object" && !(tls instanceof Uint8Array)
        ? {
            ca: portablePem(tls.ca),
            certificate: portablePem(tls.certificate),
            key: portablePem(tls.key),
            mesh: tls.mesh,
          }
        : portablePem(tls),
  };
}

function portablePem(source: PemSource | undefined): string | undefined {
  if (source === undefined) return undefined;
  return isPath(source) ? path.resolve(source) : normalizePem(source).toString();
}
