// Finds a mesh from the address of any of its nodes.
import { type TlsMismatch, tlsMismatchAt } from "../../rpc/transport/tls-mismatch.js";
import { MeshClient } from "../../rpc/calls/mesh-client.js";
import { type NodeDirectory, withHint } from "../../rpc/calls/peers.js";
import type { TaskTypes } from "../../contract/task-types/index.js";
import { Client, type Connection } from "./client.js";
import type { ClientMiddleware } from "./task-submitter.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { DiscoveredNodes } from "./discovered-nodes.js";
import { directoryOf, type MeshLocation } from "./mesh-location.js";
import { type CallOptions, OpenCalls, type OpenCall } from "./open-calls.js";
import { FUNCTIONS, validateOptions, ANY } from "../../rpc/calls/option-rules.js";
import {
  CONNECTION_RULES,
  type ConnectionOptions,
  resolveConnection,
} from "./connection-options.js";
import { type Credentials, type LoadedCredentials, loadCredentials } from "./credentials.js";

/** The {@link ConnectionOptions}, and the client's settings. */
export type ConnectOptions<Types extends TaskTypes = TaskTypes> = ConnectionOptions & {
  /** Task types from `defineTasks`. Default: any type, with any data. */
  readonly tasks?: Types | undefined;
  /** Functions that wrap each submission, outermost first. */
  readonly middleware?: readonly ClientMiddleware[] | undefined;
  /** Timeout for calls that do not set their own, in milliseconds. Default: 10,000, plus any time for which the mesh waits for Redis. */
  readonly timeoutMs?: number | undefined;
};

const TLS_HINT = "if the mesh uses TLS, set the tls option";

const RULES = {
  ...CONNECTION_RULES,
  tasks: ANY,
  middleware: FUNCTIONS,
  timeoutMs: ANY,
};

/**
 * Connects to a mesh and resolves once a node responds.
 *
 * @throws RefusedError "invalid_field"; UnavailableError "no_node" if no node is reached in time
 */
export async function connect<const Types extends TaskTypes = TaskTypes>(
  options: ConnectOptions<Types> = {},
  call: CallOptions = {},
): Promise<Client<Types>> {
  validateOptions(RULES, options);
  const { tasks, middleware, timeoutMs } = options;
  const connection = resolveConnection(options);
  const calls = new OpenCalls(timeoutMs);
  const { credentials, directory } = await prepareConnection(connection);
  const { channel } = credentials;
  const mesh = new MeshClient({ directory, channel, ...calls.meshLimits });
  const stop = (): void => {
    mesh.stop();
    credentials.close();
  };
  const discover = async ({ limits }: OpenCall): Promise<void> => {
    if (directory instanceof DiscoveredNodes) await directory.lookUp();
    await mesh.fetchMembers(limits);
  };
  try {
    await calls.run(call, discover, "no node responded");
  } catch (error) {
    stop();
    throw connectErrorOf(error, directory, connection.tls !== undefined);
  }
  mesh.start();
  return new Client({ mesh, calls, stop }, tasks, middleware);
}

/**
 * Creates a client that connects on its first call, so an application can start while the mesh is
 * down. If `gateway`, `registry`, `tls` or `token` is invalid, every call rejects with that error.
 *
 * @throws RefusedError "invalid_field" for any other invalid option
 */
export function createClient<const Types extends TaskTypes = TaskTypes>(
  options: ConnectOptions<Types> = {},
): Client<Types> {
  validateOptions(RULES, options);
  const connection = lazyConnection(resolveConnection(options), options.timeoutMs);
  return new Client(connection, options.tasks, options.middleware);
}

/** @internal */
export function lazyConnection(
  options: MeshLocation & Credentials,
  timeoutMs?: number,
): Connection {
  const calls = new OpenCalls(timeoutMs, () => ({
    mismatch: prepared && mismatchIn(prepared.directory),
    hint: hasConnected ? undefined : options.hint,
  }));
  let hasConnected = false;
  let prepared: PreparedConnection | undefined;
  let isStopped = false;
  // The client's first call triggers node discovery, which runs this function. Lookups never overlap.
  const directory: NodeDirectory = new DiscoveredNodes(async () => {
    prepared ??= await prepareConnection(options).catch((error: unknown) => {
      calls.fail(error);
      throw error;
    });
    if (isStopped) prepared.credentials.close();
    else mesh.start();
    const source = prepared.directory;
    if (source instanceof DiscoveredNodes) await source.lookUp();
    else if (directory.records().length > 0) source.refresh?.();
    if (source.failure !== undefined) throw new Error(source.failure);
    return source.records();
  }, options.hint);
  directory.onMembers = (addresses) => {
    hasConnected = true;
    prepared?.directory.onMembers?.(addresses);
  };
  const mesh: MeshClient = new MeshClient({
    directory,
    ...calls.meshLimits,
    channel: () => prepared?.credentials.channel,
  });
  const stop = (): void => {
    isStopped = true;
    mesh.stop();
    prepared?.credentials.close();
  };
  return { mesh, calls, stop };
}

export interface PreparedConnection {
  readonly credentials: LoadedCredentials;
  readonly directory: NodeDirectory;
}

/** Loads the credentials and sets up discovery, without using the network. */
export async function prepareConnection(
  options: MeshLocation & Credentials,
): Promise<PreparedConnection> {
  const credentials = await loadCredentials(options);
  try {
    return { credentials, directory: await directoryOf(options, credentials.fetch) };
  } catch (error) {
    credentials.close();
    throw error;
  }
}

/**
 * Turns a connection failure into a "no_node" error that says whether discovery failed or no node responded.
 */
function connectErrorOf(error: unknown, directory: NodeDirectory, hasTls: boolean): unknown {
  if (!(error instanceof UnavailableError)) return error;
  const { failure } = directory;
  if (failure === undefined && error.code !== "timed_out" && error.code !== "no_node") return error;
  const addresses = directory.records().map(({ address }) => address);
  // The cause of a no_node error has the message without its remedy.
  const { message: full } =
    error.code === "no_node" && error.cause instanceof Error ? error.cause : error;
  // The hint moves behind the addresses.
  const detail = full.replace(withHint("", directory.hint), "");
  const tried = addresses.length === 0 ? "" : ` (tried ${addresses.join(", ")})`;
  const reason = failure === undefined ? detail + tried : `no node was found: ${failure}`;
  const tlsHint = mismatchIn(directory)?.message ?? (hasTls ? undefined : TLS_HINT);
  const message = withHint(withHint(reason, directory.hint), tlsHint);
  return new UnavailableError("no_node", message, { cause: error });
}

function mismatchIn(directory: NodeDirectory): TlsMismatch | undefined {
  return directory
    .records()
    .map(({ address }) => tlsMismatchAt(address))
    .find(Boolean);
}
