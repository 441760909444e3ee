// Section `access` of the configuration: who may call, besides whoever has a certificate.
import { z } from "zod";
import { milliseconds } from "./value-types.js";

const HOUR_MS = 3_600_000;

const jwt = z
  .strictObject({
    keysFile: z
      .string()
      .min(1)
      .optional()
      .describe("File containing the identity provider's JSON Web Key Set."),
    keysUrl: z
      .url({ protocol: /^https?$/ })
      .optional()
      .describe("URL of the key set, such as https://id.example/.well-known/jwks.json."),
    issuer: z.string().min(1).describe("Required issuer (`iss` claim)."),
    audience: z.string().min(1).describe("Required audience (`aud` claim)."),
    rolesClaim: z
      .string()
      .min(1)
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
    tokensFile: z
      .string()
      .min(1)
      .optional()
      .describe(
        "Token file created by `taskmesh tokens add`. If set, every call requires a token " +
          "with a suitable role. Default: no token authentication.",
      ),
    meshTokenFile: z
      .string()
      .min(1)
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
    auditFolder: z
      .string()
      .min(1)
      .optional()
      .describe(
        "Directory in which each node and gateway writes its audit log as JSON lines. " +
          "Default: no audit log.",
      ),
    auditFileBytes: z
      .int()
      .min(10_000)
      .max(10_000_000_000)
      .default(50_000_000)
      .describe("Size at which an audit log file is rotated."),
    auditFiles: z
      .int()
      .min(1)
      .max(1_000)
      .default(5)
      .describe("Number of audit log files to keep per process."),
  })
  .prefault({});

/** What is wrong with `access.tokensFile` where an identity provider would be the only way in. */
export function missingTokens({ access: { jwt: signed, tokensFile } }: Access): string | undefined {
  if (signed === undefined || tokensFile !== undefined) return undefined;
  return (
    "is required with access.jwt, to provide a fallback token if the identity provider " +
    "is unavailable"
  );
}

interface Access {
  readonly access: z.infer<typeof access>;
  readonly tls: { readonly folder?: string | undefined };
}

/** What is wrong with `access.meshTokenFile` where the processes of the mesh could not prove themselves. */
export function unprovenMesh({
  access: { tokensFile, meshTokenFile },
  tls,
}: Access): string | undefined {
  const isProven = tls.folder !== undefined || meshTokenFile !== undefined;
  if (tokensFile === undefined || isProven) return undefined;
  return (
    "is required with access.tokensFile unless TLS is enabled (tls.folder): create one " +
    'with "taskmesh tokens add mesh --role mesh --to <file>"'
  );
}
