// The `redis` section of the configuration.
import { z } from "zod";
import { parseHostPort } from "../../contract/input/host-port.js";
import { host, milliseconds, port, integer, nonEmpty } from "./value-types.js";

const SENTINEL_RULE = 'must be "host:port" or {"host": …, "port": …}, an IPv6 address in brackets';

const URL_RULE =
  "must be redis://[user:password@]host[:port][/database], with a port up to 65535 and " +
  "percent-encoding in the password";

const HIGHEST_DATABASE = 65_535;

/** Whether the URL's path and `db` parameter are each empty or a valid database number. */
function hasValidDatabase(url: string): boolean {
  if (!URL.canParse(url)) return true;
  const { pathname, searchParams } = new URL(url);
  const numbers = [pathname.replace(/^\//, ""), searchParams.get("db") ?? ""];
  return numbers.every((text) => text === "" || isDatabase(text));
}

function isDatabase(text: string): boolean {
  return /^\d{1,5}$/.test(text) && Number(text) <= HIGHEST_DATABASE;
}

const sentinel = z.union(
  [
    z.string().refine((text) => parseHostPort(text) !== undefined, SENTINEL_RULE),
    z.strictObject({ host, port: port.default(26_379) }),
  ],
  { error: SENTINEL_RULE },
);

export const redis = z
  .strictObject({
    url: z
      .string()
      .regex(/^rediss?:\/\//, { error: "must start with redis:// or rediss://", abort: true })
      .refine((url) => URL.canParse(url), URL_RULE)
      .refine(
        hasValidDatabase,
        `must end with a database number from 0 to ${HIGHEST_DATABASE}, or omit it`,
      )
      .optional()
      .describe(
        "An existing Redis server, or any node of a Redis Cluster. Without it, `taskmesh up` " +
          "starts its own Redis.",
      ),
    port: port
      .optional()
      .describe(
        "Port of the Redis started by `taskmesh up` or `taskmesh server`. Default for `up`: " +
          "chosen at first start and saved in the data directory.",
      ),
    sentinels: z
      .array(sentinel)
      .max(32)
      .default([])
      .describe(
        'Redis Sentinel addresses, each as "host:port" or {"host", "port"}. Use instead of ' +
          "`url`.",
      ),
    supervised: z
      .boolean()
      .default(false)
      .describe(
        "`taskmesh server` runs a Redis on `port`, and the Sentinel that `sentinels` lists for " +
          "this machine. Both use this section's passwords and certificate.",
      ),
    announce: z
      .enum(["names", "addresses"])
      .default("names")
      .describe(
        'How the Sentinels of `taskmesh server` refer to named machines. With "addresses", a ' +
          'failover never needs DNS. With "names", they use IP addresses only while DNS fails.',
      ),
    maxMemoryMb: integer(16, 16_777_216)
      .optional()
      .describe(
        "`maxmemory` in MB of the Redis started by `taskmesh server`. Default: a quarter of the " +
          "machine's memory.",
      ),
    tls: z
      .boolean()
      .default(false)
      .describe("Connect to sentinels and servers over TLS. With `url`, use rediss:// instead."),
    ca: nonEmpty
      .optional()
      .describe("CA file for verifying the Redis certificate. Default: the standard trusted CAs."),
    certificate: nonEmpty.optional().describe("Client certificate file, if Redis requires one."),
    key: nonEmpty.optional().describe("Private key file for the client certificate."),
    name: nonEmpty.default("mymaster").describe("Sentinel master group name."),
    username: nonEmpty.optional().describe("Redis user name, if `url` has none."),
    password: nonEmpty.optional().describe("Redis password, if `url` has none."),
    database: integer(0, HIGHEST_DATABASE)
      .default(0)
      .describe("Database number when using `sentinels`. With `url`, put it in the URL."),
    sentinelUsername: nonEmpty.optional().describe("User name for the sentinels."),
    sentinelPassword: nonEmpty.optional().describe("Password for the sentinels."),
    extraPassword: nonEmpty
      .optional()
      .describe(
        "A second password that the Redis of `taskmesh server` accepts, during a rotation.",
      ),
    extraSentinelPassword: nonEmpty
      .optional()
      .describe(
        "A second password that the Sentinel of `taskmesh server` accepts, during a rotation.",
      ),
    failoverWaitMs: milliseconds(0, 60_000)
      .default(0)
      .describe(
        "During this much of a Redis outage, calls that need Redis wait instead of returning 503. " +
          "Gateways, SDKs and commands extend their default timeouts to match.",
      ),
    commandTimeoutMs: milliseconds(50, 60_000)
      .default(2_000)
      .describe("Redis is considered down after this long without a response."),
  })
  .refine(({ url, sentinels }) => url === undefined || sentinels.length === 0, {
    path: ["sentinels"],
    error: "cannot be combined with redis.url: set only one",
  })
  .refine(({ certificate, key }) => (certificate === undefined) === (key === undefined), {
    path: ["certificate"],
    error: "must be set together with redis.key",
  })
  .prefault({});
