// Connections to PostgreSQL through the optional `pg` package. No message here contains the URL.
import type { Client } from "pg";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { LOCKS, OUTBOX_SQL } from "./schema.js";

const CONNECT_TIMEOUT_MS = 10_000;
/** Longer than the server's statement timeout, so it only ends a query whose response was lost. */
const QUERY_TIMEOUT_MS = 30_000;
const CLOSE_TIMEOUT_MS = 1_000;
const UNDEFINED_TABLE = "42P01";

/**
 * The driver treats any other string as a database name, and reads part of an unescaped password as the host.
 */
const DATABASE_URL = /^postgres(ql)?:\/\/[^/?#]*(\/[^@?#]*)?(\?[^@#]*)?$/;
const URL_RULE =
  "must look like postgresql://user:password@host:5432/database; percent-encode /, ?, # and @ in each part";

export class Database {
  readonly #driver: typeof Client;
  readonly #url: string;

  private constructor(driver: typeof Client, url: string) {
    this.#driver = driver;
    this.#url = url;
  }

  /**
   * Loads the driver without connecting.
   * @throws RefusedError "invalid_field"; Error if `pg` is not installed
   */
  static async fromUrl(url: unknown, field = "databaseUrl"): Promise<Database> {
    if (typeof url !== "string" || !DATABASE_URL.test(url)) throw invalidField(field, URL_RULE);
    return new Database(await loadDriver(), url);
  }

  /** @param onLost called if the connection fails while it is idle */
  async connect(onLost: () => void = () => undefined): Promise<Client> {
    const client = new this.#driver({
      connectionString: this.#url,
      fallback_application_name: "taskmesh-outbox",
      connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
      query_timeout: QUERY_TIMEOUT_MS,
      keepAlive: true,
    });
    client.on("error", onLost);
    try {
      await client.connect();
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
  return isTableMissing ? `${error.message}; run taskmesh outbox init` : error.message;
}

async function loadDriver(): Promise<typeof Client> {
  try {
    return (await import("pg")).Client;
  } catch (cause) {
    const [reason = ""] = reasonOf(cause).split("\n");
    throw new Error(`the outbox needs the pg package: run "npm install pg" (${reason})`, { cause });
  }
}
