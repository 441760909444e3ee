// Connects to a PostgreSQL server with a private CA, and compares each outcome with that of psql.
import { spawnSync } from "node:child_process";
import { chownSync, readFileSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import {
  afterAll,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import {
  findPostgres,
  hasPostgres,
  type Postgres,
  startPostgres,
} from "../../../bench/systems/postgres.js";
import { Database } from "../../../src/sdk/outbox/database.js";
import { daysFromNow } from "../../../src/security/tls/authority.js";
import { TestCertificates } from "../../support/certificates.js";
import { freePorts } from "../../support/free-ports.js";
import { waitFor } from "../../support/wait-for.js";

const TRANSPORT = `SELECT CASE WHEN ssl THEN 'tls' ELSE 'plain' END AS value
  FROM pg_stat_ssl WHERE pid = pg_backend_pid()`;
const ACCESS_RULES = `local all all trust
host all postgres 127.0.0.1/32 trust
hostssl all tls 127.0.0.1/32 trust
hostnossl all plain 127.0.0.1/32 trust
hostssl all cert 127.0.0.1/32 trust clientcert=verify-ca
host all scram 127.0.0.1/32 scram-sha-256
host all cleartext 127.0.0.1/32 password
`;

describe.skipIf(!hasPostgres())("connection strings (needs PostgreSQL)", () => {
  let postgres: Postgres;
  let placeholders: Record<string, string>;

  const expand = (text: string): string =>
    text.replace(/<(\w+)>/g, (_, name: string) => placeholders[name] ?? "");

  function psql(url: string, ...commands: string[]): string {
    const args = ["-XAtw", expand(url), ...commands.flatMap((command) => ["-c", command])];
    const { status, stdout } = spawnSync(path.join(findPostgres(), "psql"), args, {
      encoding: "utf8",
      env: process.env,
    });
    return status === 0 ? stdout.trim() : "failed";
  }

  /** Returns the query's value, or the error. */
  function query(url: string, sql = TRANSPORT): Promise<string | undefined> {
    return Database.fromUrl(expand(url))
      .then((database) => database.withConnection((client) => client.query<{ value: string }>(sql)))
      .then(({ rows }) => rows[0]?.value, String);
  }

  beforeAll(async () => {
    postgres = await startPostgres();
    const { folder, url } = postgres;
    const { host, port } = new URL(url);
    placeholders = { host, port, dir: folder, closed: String((await freePorts(1))[0]) };
    const [ours, other] = [await TestCertificates.create("a"), await TestCertificates.create("b")];
    const server = await ours.issue({ role: "gateway" }, daysFromNow(1), ["localhost"]);
    const client = await ours.issue({ role: "client" });
    const files = {
      "server.crt": readFileSync(server.certificate),
      "server.key": readFileSync(server.key),
      "client.crt": readFileSync(client.certificate),
      "client.key": readFileSync(client.key),
      ca: readFileSync(server.ca),
      "other-ca": readFileSync(other.filesOf({ role: "client" }).ca),
      "pg_hba.conf": ACCESS_RULES,
      "postgresql.auto.conf": "ssl = on\nssl_ca_file = 'ca'\n",
      passwords: `*:*:*:other:wrong\n127.0.0.1:${port}:*:scram:a?b#c+d\\:e\n`,
      ".pg_service.conf": `[shop]\nhost=127.0.0.1\nport=${port}\nuser=tls\n[other]\nuser=plain\n`,
    };
    for (const certificates of [ours, other]) certificates.remove();
    const { uid, gid } = statSync(folder);
    for (const [name, content] of Object.entries(files)) {
      writeFileSync(path.join(folder, name), content, { mode: 0o600 });
      if (name !== "client.key") chownSync(path.join(folder, name), uid, gid);
    }
    const users = ["tls", "plain", "cert", "scram", "cleartext"];
    psql(
      `${url}/postgres`,
      ...users.map((user) => `CREATE USER ${user} PASSWORD 'a?b#c+d:e'`),
      "SELECT pg_reload_conf()",
    );
    await waitFor("PostgreSQL offers TLS", () => psql(`${url}/postgres`, TRANSPORT) === "tls");
  });
  beforeEach(() => {
    vi.stubEnv("HOME", postgres.folder).stubEnv("PGDATABASE", "postgres");
    return () => vi.unstubAllEnvs();
  });
  afterAll(() => postgres.stop());

  test.for<[url: string, outcome: "tls" | "plain" | RegExp]>([
    ["postgres://tls@<host>", "tls"],
    ["postgres://plain@<host>/postgres", "plain"],
    ["postgres://postgres@<host>?sslmode=prefer", "tls"],
    ["postgres://postgres@<host>?sslmode=allow", "plain"],
    ["postgres://tls@<host>?sslmode=allow", "tls"],
    ["postgres://tls@<host>?sslmode=disable", /pg_hba/],
    ["postgres://tls@<host>?sslmode=require", "tls"],
    ["postgres://tls@<host>?ssl=true", "tls"],
    ["postgres://plain@<host>?sslmode=require", /pg_hba/],
    ["postgres://tls@<host>?sslmode=required", /databaseUrl has an unsupported sslmode/],
    ["postgres://tls@<host>?sslmode=require&sslrootcert=<dir>/ca", "tls"],
    ["postgres://tls@<host>?sslmode=require&sslrootcert=<dir>/missing", "tls"],
    ["postgres://tls@<host>?sslmode=require&sslrootcert=<dir>/other-ca", /certificate/],
    ["postgres://postgres@<host>?sslrootcert=<dir>/other-ca", "plain"],
    ["postgres://tls@<host>?sslmode=verify-ca", /certificate/],
    ["postgres://tls@<host>?sslmode=verify-ca&sslrootcert=<dir>/ca", "tls"],
    ["postgres://tls@<host>?sslmode=verify-ca&sslrootcert=<dir>/missing", /sslrootcert/],
    ["postgres://tls@<host>?sslmode=verify-full&sslrootcert=<dir>/ca", /does not match/],
    ["postgres://tls@localhost:<port>?hostaddr=127.0.0.1&sslmode=verify-full", /certificate/],
    [
      "postgres://tls@localhost:<port>?hostaddr=127.0.0.1&sslmode=verify-full&sslrootcert=<dir>/ca",
      "tls",
    ],
    ["postgres://cert@<host>", /client certificate/],
    ["postgres://cert@<host>?sslcert=<dir>/client.crt&sslkey=<dir>/client.key", "tls"],
    ["postgres://tls@127.0.0.1:<closed>,<host>?target_session_attrs=read-write", "tls"],
    ["postgres://tls@[::ffff:127.0.0.1]:<port>", "tls"],
    ["postgres:///?host=127.0.0.1,127.0.0.1&port=<closed>,<port>&user=tls", "tls"],
    ["postgres://tls@<host>?port=<port>,<port>", /as many values/],
    ["postgres://tls@127.0.0.1:99999", /1 to 65535/],
    ["postgres://tls@:<port>/?host=<dir>&sslmode=require", "plain"],
    ["postgres://tls@<host>/wrong?dbname=postgres&application_name=a@b&connect_timeout=60", "tls"],
    ["postgres://tls@<host>?connect_timeout=soon", /connect_timeout/],
    ["postgres://scram:a?b#c+d:e@<host>", "tls"],
    ["postgres://scram@<host>?password=a%3Fb%23c+d:e", "tls"],
    ["postgres://scram:wrong@<host>", /password authentication failed/],
    ["postgres://scram@<host>", /a password is required/],
    ["postgres://scram@<host>?passfile=<dir>/passwords&channel_binding=require", "tls"],
    ["postgres://cleartext:wrong@<host>?channel_binding=require", /^Error: channel_binding[^;]*$/],
    ["postgres://tls@<host>?channel_binding=require", /channel_binding/],
    ["postgres://?service=shop", "tls"],
    ["postgres://<host>?service=missing", /service/],
    ["host=127.0.0.1 port = <port> user=tls application_name='a \\' b'", "tls"],
    ["host=127.0.0.1 port=<port> user='tls", /must look like/],
  ])("%s: %s, as in psql", async ([url, outcome]) => {
    const connects = typeof outcome === "string";

    expect(psql(url, TRANSPORT)).toBe(connects ? outcome : "failed");
    expect(await query(url)).toMatch(connects ? new RegExp(`^${outcome}$`) : outcome);
  });

  test("environment variables provide the defaults", async () => {
    vi.stubEnv("PGSSLMODE", "disable")
      .stubEnv("PGHOST", "127.0.0.1")
      .stubEnv("PGPORT", expand("<port>"));
    const urls = ["postgres://postgres@", "postgres://postgres@?sslmode=require"];

    expect(urls.map((url) => psql(url, TRANSPORT))).toEqual(["plain", "tls"]);
    expect(await Promise.all(urls.map((url) => query(url)))).toEqual(["plain", "tls"]);
  });

  test("URLs that were written for pg or an ORM work", async () => {
    const url = "postgres://tls@<host>?sslmode=no-verify&schema=x&options=-c+search_path%3Dshop";

    expect(await query(url, "SELECT current_setting('search_path') AS value")).toBe("shop");
  });

  test("a read-only server is skipped", async () => {
    const standby = await startPostgres();
    onTestFinished(() => standby.stop());
    psql(standby.url, "ALTER USER postgres SET default_transaction_read_only = on");

    expect(await query(standby.url)).toBe("plain");
    expect(await query(`${standby.url},<host>`)).toBe("tls");
  });
});
