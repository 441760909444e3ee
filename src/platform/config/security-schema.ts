// The security sections of the configuration.
import { z } from "zod";
import { isLoopback } from "../../contract/input/host-port.js";
import { milliseconds, integer, nonEmpty } from "./value-types.js";

// The `tls` section. Listening on a non-loopback address without TLS requires an explicit opt-in.

const fileWithDefault = (name: string) => nonEmpty.default(name);

export const tls = z
  .strictObject({
    folder: nonEmpty
      .optional()
      .describe(
        "Certificate directory created by `taskmesh certs init`. If set, mesh connections " +
          "use mutual TLS. Default: no TLS.",
      ),
    ca: fileWithDefault("ca.crt").describe("File in `folder` containing one or more trusted CAs."),
    certificate: fileWithDefault("{name}.crt").describe(
      "Certificate file in `folder`; {name} expands to node-<id>, gateway or client.",
    ),
    key: fileWithDefault("{name}.key").describe("Private key file in `folder`."),
    insecure: z
      .boolean()
      .default(false)
      .describe(
        "Allow listening on non-loopback addresses without TLS. Traffic can be intercepted " +
          "and, without tokens, anyone who can connect has full access.",
      ),
  })
  .prefault({});

interface ListenSettings {
  readonly tls: z.infer<typeof tls>;
  readonly nodes: { readonly host: string };
  readonly gateway: { readonly host: string; readonly certificate?: string | undefined };
  readonly metrics: { readonly host: string; readonly enabled: boolean };
}

/** Returns an error for `tls.insecure` if a server would listen on a non-loopback address without TLS. */
export function checkExposure(config: ListenSettings): string | undefined {
  if (config.tls.folder !== undefined || config.tls.insecure) return undefined;
  const { nodes, gateway, metrics } = config;
  const hosts = {
    "nodes.host": nodes.host,
    "gateway.host": gateway.certificate === undefined ? gateway.host : "localhost",
    "metrics.host": metrics.enabled ? metrics.host : "localhost",
  };
  const exposed = Object.entries(hosts).filter(([, host]) => !isLoopback(host));
  if (exposed.length === 0) return undefined;
  const exposedHosts = exposed.map(([setting, host]) => `${setting} ${host}`).join(", ");
  return (
    `${exposedHosts} would be exposed to the network without TLS: set tls.folder (create it ` +
    'with "taskmesh certs init"), or enable this setting'
  );
}

// The `access` section configures authentication other than by certificate.

const HOUR_MS = 3_600_000;

const jwt = z
  .strictObject({
    keysFile: nonEmpty
      .optional()
      .describe("File containing the identity provider's JSON Web Key Set."),
    keysUrl: z
      .url({ protocol: /^https?$/ })
      .optional()
      .describe("URL of the key set, such as https://id.example/.well-known/jwks.json."),
    issuer: nonEmpty.describe("Required issuer (`iss` claim)."),
    audience: nonEmpty.describe("Required audience (`aud` claim)."),
    rolesClaim: nonEmpty
      .default("roles")
      .describe(
        "Claim that lists the roles: a name such as https://shop.example/roles, or a path such as realm_access.roles.",
      ),
    roles: z
      .array(
        z.string().regex(/^.+=(submit|read|operate|admin)(:[\w.,-]+)?$/, 'must be "name=role"'),
      )
      .max(1_000)
      .default([])
      .describe(
        "Maps claim values to roles, as in ops=admin and shop=submit:mail. Default: the " +
          "values are used as roles.",
      ),
  })
  .refine(({ keysFile, keysUrl }) => (keysFile === undefined) !== (keysUrl === undefined), {
    path: ["keysUrl"],
    error: "or keysFile must be set, but not both",
  })
  .describe("Accept JWTs from an identity provider in addition to the tokens in `tokensFile`.");

export const access = z
  .strictObject({
    tokensFile: nonEmpty
      .optional()
      .describe(
        "Token file created by `taskmesh tokens add`. If set, every call requires a token " +
          "with a suitable role. Default: no token authentication.",
      ),
    meshTokenFile: nonEmpty
      .optional()
      .describe(
        "File containing a token with the mesh role, which nodes and gateways use to " +
          "authenticate to each other without TLS.",
      ),
    jwt: jwt.optional(),
    sessionMs: milliseconds(60_000, 30 * 24 * HOUR_MS)
      .default(12 * HOUR_MS)
      .describe("Lifetime of a dashboard login session."),
    hidePayloads: z
      .boolean()
      .default(false)
      .describe(
        "Show task data, results and logs only to callers with the operate role for the " +
          "task's queue.",
      ),
    callsPerSecond: z
      .number()
      .min(0.1)
      .max(1_000_000)
      .optional()
      .describe(
        "Maximum calls per second per token at each gateway or node; excess calls return " +
          "429. Default: no limit.",
      ),
    auditFolder: nonEmpty
      .optional()
      .describe(
        "Directory in which each node and gateway writes its audit log as JSON lines. " +
          "Default: no audit log.",
      ),
    auditFileBytes: integer(10_000, 10_000_000_000)
      .default(50_000_000)
      .describe("Size at which an audit log file is rotated."),
    auditFiles: integer(1, 1_000)
      .default(5)
      .describe("Number of audit log files to keep per process."),
  })
  .prefault({});

/** Returns an error for `access.tokensFile` if an identity provider would be the only way to authenticate. */
export function checkTokensFile({
  access: { jwt: jwtSettings, tokensFile },
}: AccessSettings): string | undefined {
  if (jwtSettings === undefined || tokensFile !== undefined) return undefined;
  return (
    "is required with access.jwt, to provide a fallback token if the identity provider " +
    "is unavailable"
  );
}

interface AccessSettings {
  readonly access: z.infer<typeof access>;
  readonly tls: { readonly folder?: string | undefined };
}

/** Returns an error for `access.meshTokenFile` if mesh processes could not authenticate to each other. */
export function checkMeshCredentials({
  access: { tokensFile, meshTokenFile },
  tls,
}: AccessSettings): string | undefined {
  const hasMeshCredentials = tls.folder !== undefined || meshTokenFile !== undefined;
  if (tokensFile === undefined || hasMeshCredentials) return undefined;
  return (
    "is required with access.tokensFile unless TLS is enabled (tls.folder): create one " +
    'with "taskmesh tokens add mesh --role mesh --to <file>"'
  );
}

// The `encryption` section configures encryption of task data at rest.

/** Encryption adds a third to the size, and a task's input must fit in one 64 MiB message between nodes. */
const MAX_BODY_BYTES = 41_943_040;

export const encryption = z
  .strictObject({
    keysFile: nonEmpty
      .optional()
      .describe(
        "Key file created by `taskmesh keys new`. If set, task data, results, errors, " +
          "metadata and handler logs are encrypted at rest. Every node needs the file. " +
          "Default: no encryption.",
      ),
  })
  .prefault({});

/** Returns an error for `limits.bodyBytes` if encrypted task data could be too large to send between nodes. */
export function checkEncryptedBodySize(config: {
  readonly encryption: z.infer<typeof encryption>;
  readonly limits: { readonly bodyBytes: number };
}): string | undefined {
  const { encryption: encryptionSettings, limits } = config;
  if (encryptionSettings.keysFile === undefined || limits.bodyBytes <= MAX_BODY_BYTES)
    return undefined;
  return `must be at most ${MAX_BODY_BYTES} when encryption is enabled (encryption.keysFile)`;
}
