// Connections to PostgreSQL through the optional `pg` package. No message here contains the URL.
import type { Client } from "pg";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { withMismatch } from "../../rpc/transport/tls-mismatch.js";
import {
  type ConnectionSettings,
  parseConnectionString,
  passwordOf,
  type Server,
  tlsOptionsOf,
} from "./connection-string.js";
import { LOCKS, OUTBOX_SQL } from "./schema.js";

const CONNECT_TIMEOUT_SECONDS = 10;
/** Longer than the server's statement timeout, so it only ends a query whose response was lost. */
const QUERY_TIMEOUT_MS = 30_000;
const CLOSE_TIMEOUT_MS = 1_000;
const UNDEFINED_TABLE = "42P01";
const IS_WRITABLE = "SELECT WHERE current_setting('transaction_read_only') = 'off'";

export class Database {
  readonly #driver: typeof Client;
  readonly #settings: ConnectionSettings;

  private constructor(driver: typeof Client, settings: ConnectionSettings) {
    this.#driver = driver;
    this.#settings = settings;
  }

  /**
   * Loads the driver without connecting.
   * @throws RefusedError "invalid_field"; Error if `pg` is not installed
   */
  static async fromUrl(url: unknown, field = "databaseUrl"): Promise<Database> {
    let settings: ConnectionSettings;
    try {
      settings = parseConnectionString(url);
    } catch (error) {
      throw invalidField(field, reasonOf(error));
    }
    return new Database(await loadDriver(), settings);
  }

  /**
   * Connects to the first server that accepts writes.
   * @param onLost called if the connection fails while it is idle
   */
  async connect(onLost: () => void = () => undefined): Promise<Client> {
    const reasons = new Set<string>();
    for (const server of this.#settings.servers) {
      for (const usesTls of server.tlsAttempts) {
        try {
          return await this.#connectTo(server, usesTls, onLost);
        } catch (error) {
          const reason = reasonOf(error);
          reasons.add(reason);
          // The driver's timeout has no code. A second attempt would double the time of a failover.
          if (reason === "timeout expired") break;
        }
      }
    }
    throw new Error([...reasons].join("; "));
  }

  async #connectTo(server: Server, usesTls: boolean, onLost: () => void): Promise<Client> {
    const { parameters, servers } = this.#settings;
    const needsBinding = parameters.channel_binding === "require";
    const config = {
      host: server.address,
      port: server.port,
      user: parameters.user,
      database: parameters.dbname,
      password: () => passwordOf(parameters, server),
      ssl: usesTls && tlsOptionsOf(parameters, server),
      sslnegotiation: usesTls && parameters.sslnegotiation === "direct" ? "direct" : "postgres",
      enableChannelBinding: needsBinding,
      options: parameters.options,
      application_name: parameters.application_name ?? "taskmesh-outbox",
      connectionTimeoutMillis:
        1_000 * Number(parameters.connect_timeout ?? CONNECT_TIMEOUT_SECONDS),
      query_timeout: QUERY_TIMEOUT_MS,
      keepAlive: true,
    } as const;
    const client = new this.#driver(config).on("error", onLost);
    if (needsBinding) requireChannelBinding(client, usesTls);
    try {
      await client.connect();
      if (servers.length > 1 && (await client.query(IS_WRITABLE)).rowCount === 0)
        throw new Error(`${server.name}:${server.port} is read-only`);
    } catch (error) {
      await disconnect(client);
      throw error;
    }
    return client;
  }

  async withConnection<T>(use: (client: Client) => Promise<T>): Promise<T> {
    const client = await this.connect();
    try {
      return await use(client);
    } finally {
      await disconnect(client);
    }
  }

  /** The statements of one query share a transaction, so the lock serializes concurrent deploys. */
  async createTable(): Promise<void> {
    const lock = `SELECT pg_advisory_xact_lock(${LOCKS.init}, 0);\n`;
    await this.withConnection((client) => client.query(lock + OUTBOX_SQL));
  }
}

/**
 * The driver can use channel binding, but cannot require it. This fails the connection before the driver responds
 * to any other kind of authentication.
 */
function requireChannelBinding({ connection }: Client, usesTls: boolean): void {
  const expected = ["authenticationSASL", "authenticationSASLContinue", "authenticationSASLFinal"];
  connection.on("message", ({ name, mechanisms }: { name: string; mechanisms?: string[] }) => {
    if (expected.length === 0 || name === "error") return;
    if (
      usesTls &&
      name === expected.shift() &&
      mechanisms?.includes("SCRAM-SHA-256-PLUS") !== false
    )
      return;
    connection.stream.destroy();
    connection.emit(
      "error",
      new Error("channel_binding=require needs TLS and SCRAM authentication"),
    );
  });
}

/** Rolls back any open transaction. It does not wait for a server that has stopped responding. */
export async function disconnect(client: Client): Promise<void> {
  const timer = setTimeout(() => client.connection.stream.destroy(), CLOSE_TIMEOUT_MS);
  await client.end();
  clearTimeout(timer);
}

/** Describes a failure without the driver's error object, whose properties can include the URL. */
export function reasonOf(error: unknown): string {
  // A refused connection to a name with several addresses has no message of its own.
  if (error instanceof AggregateError) return error.errors.map(reasonOf).join("; ");
  if (!(error instanceof Error)) return String(error);
  const isTableMissing = "code" in error && error.code === UNDEFINED_TABLE;
  return isTableMissing
    ? `${error.message}; run taskmesh outbox init`
    : withMismatch(error.message, error.cause);
}

async function loadDriver(): Promise<typeof Client> {
  try {
    return (await import("pg")).Client;
  } catch (cause) {
    const [reason = ""] = reasonOf(cause).split("\n");
    throw new Error(`the outbox needs the pg package: run "npm install pg" (${reason})`, { cause });
  }
}
