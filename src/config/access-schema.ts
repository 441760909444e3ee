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
      .describe("File with the keys of the identity provider, a JSON Web Key Set."),
    keysUrl: z
      .url({ protocol: /^https?$/ })
      .optional()
      .describe("Address of these keys, such as https://id.example/.well-known/jwks.json."),
    issuer: z.string().min(1).describe("Who signs the tokens, as their claim `iss` has it."),
    audience: z.string().min(1).describe("For whom they are: what their claim `aud` must name."),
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
        "What each value of the claim stands for, as in ops=admin and shop=submit:mail. Default: they are roles themselves.",
      ),
  })
  .refine(({ keysFile, keysUrl }) => (keysFile === undefined) !== (keysUrl === undefined), {
    path: ["keysUrl"],
    error: "or keysFile must be given, and not both",
  })
  .describe("Tokens of an identity provider (JWT) that count besides those of `tokensFile`.");

export const access = z
  .strictObject({
    tokensFile: z
      .string()
      .min(1)
      .optional()
      .describe(
        "File of tokens, as `taskmesh tokens add` makes it. With it every call takes one, and its roles say what may " +
          "be done. Default: no tokens.",
      ),
    meshTokenFile: z
      .string()
      .min(1)
      .optional()
      .describe(
        "File with a token of role mesh, by which nodes and gateway prove themselves to one another where there is no TLS.",
      ),
    jwt: jwt.optional(),
    sessionMs: milliseconds(60_000, 30 * 24 * HOUR_MS)
      .default(12 * HOUR_MS)
      .describe("How long somebody stays logged in to the dashboard."),
    hidePayloads: z
      .boolean()
      .default(false)
      .describe(
        "Show what tasks are given, what comes of them and what their handlers write only to who may operate in their queue.",
      ),
    callsPerSecond: z
      .number()
      .min(0.1)
      .max(1_000_000)
      .optional()
      .describe(
        "Calls that the holder of one token may make in a second at one gateway or node; past it 429. Default: no bound.",
      ),
    auditFolder: z
      .string()
      .min(1)
      .optional()
      .describe(
        "Folder in which each node and gateway writes down who has changed what, one JSON object a line. Default: nobody does.",
      ),
    auditFileBytes: z
      .int()
      .min(10_000)
      .max(10_000_000_000)
      .default(50_000_000)
      .describe("A file of the audit log that has so many bytes makes way for the next one."),
    auditFiles: z
      .int()
      .min(1)
      .max(1_000)
      .default(5)
      .describe("Files of the audit log that are kept for each process."),
  })
  .prefault({});

/** What is wrong with `access.tokensFile` where an identity provider would be the only way in. */
export function missingTokens({ access: { jwt: signed, tokensFile } }: Access): string | undefined {
  if (signed === undefined || tokensFile !== undefined) return undefined;
  return "is needed beside access.jwt, with a token for when the identity provider is away";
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
  return 'is needed beside access.tokensFile where there is no TLS (tls.folder): "taskmesh tokens add mesh --role mesh --to <file>" makes one';
}
