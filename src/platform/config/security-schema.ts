// The security sections of the configuration.
import { z } from "zod";
import { milliseconds, host, integer, nonEmpty } from "./value-types.js";

// The `tls` section. Listening on a non-loopback address without TLS or authentication requires an explicit opt-in.

export const tls = z
  .strictObject({
    folder: nonEmpty
      .optional()
      .describe(
        "Certificate directory created by `taskmesh certs init`. If set, mesh connections " +
          "use mutual TLS. Default: no TLS.",
      ),
    ca: nonEmpty.default("ca.crt").describe("File in `folder` containing one or more trusted CAs."),
    certificate: nonEmpty
      .default("{name}.crt")
      .describe("Certificate file in `folder`; {name} expands to node-<id>, gateway or client."),
    key: nonEmpty.default("{name}.key").describe("Private key file in `folder`."),
    insecure: z
      .boolean()
      .default(false)
      .describe(
        "Allow listening on non-loopback addresses without TLS or authentication. Traffic can be " +
          "intercepted and, without tokens, anyone who can connect has full access.",
      ),
  })
  .prefault({});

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
        z
          .string()
          .regex(/^.+=(submit|read|operate|admin|monitor)(:[\w.,-]+)?$/, 'must be "name=role"'),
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
    allowedHosts: z
      .array(host)
      .max(100)
      .default([])
      .describe(
        "Further host names under which the gateway and the metrics are served without TLS, " +
          "such as a proxy's. Other public names are rejected, against DNS rebinding.",
      ),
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

// The `encryption` section configures encryption of task data at rest.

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
