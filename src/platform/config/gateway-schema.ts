// The `gateway` section of the configuration.
import { z } from "zod";
import { heapMb, host, milliseconds, port } from "./value-types.js";

export const gateway = z
  .strictObject({
    host: host.default("127.0.0.1").describe("Address that the gateway listens on."),
    port: port.default(5_000).describe("HTTP port of the gateway."),
    heapMb: heapMb.describe(
      "JavaScript heap limit in MB for a gateway started by `taskmesh up`. See also " +
        "limits.bodiesBytes.",
    ),
    retryForMs: milliseconds(0, 60_000)
      .default(5_000)
      .describe("How long the gateway waits for a leader before returning 503."),
    certificate: z
      .string()
      .min(1)
      .optional()
      .describe(
        "HTTPS certificate file that browsers trust. Default: the `tls` certificate, or " +
          "plain HTTP without one.",
      ),
    key: z.string().min(1).optional().describe("Private key file for `certificate`."),
    clients: z
      .enum(["anybody", "certified"])
      .default("anybody")
      .describe("With TLS, whether the gateway accepts any client or requires a mesh certificate."),
    readOnly: z
      .boolean()
      .default(false)
      .describe("Read-only mode: reject every request except GET and HEAD."),
  })
  .refine(({ certificate, key }) => (certificate === undefined) === (key === undefined), {
    path: ["certificate"],
    error: "must be set together with gateway.key",
  })
  .prefault({});
