// Section `tls` of the configuration, and the rule that nothing listens beyond this machine without it
// unless somebody has said so.
import { z } from "zod";
import { isLoopback } from "../../contract/input/host-port.js";

const file = (name: string) => z.string().min(1).default(name);

export const tls = z
  .strictObject({
    folder: z
      .string()
      .min(1)
      .optional()
      .describe(
        "Certificate directory created by `taskmesh certs init`. If set, mesh connections " +
          "use mutual TLS. Default: no TLS.",
      ),
    ca: file("ca.crt").describe("File in `folder` containing one or more trusted CAs."),
    certificate: file("{name}.crt").describe(
      "Certificate file in `folder`; {name} expands to node-<id>, gateway or client.",
    ),
    key: file("{name}.key").describe("Private key file in `folder`."),
    insecure: z
      .boolean()
      .default(false)
      .describe(
        "Allow listening on non-loopback addresses without TLS. Traffic can be intercepted " +
          "and, without tokens, anyone who can connect has full access.",
      ),
  })
  .prefault({});

interface Listening {
  readonly tls: z.infer<typeof tls>;
  readonly nodes: { readonly host: string };
  readonly gateway: { readonly host: string; readonly certificate?: string | undefined };
  readonly metrics: { readonly host: string; readonly enabled: boolean };
}

/** What is wrong with `tls.insecure` where something would listen beyond this machine without TLS. */
export function exposureOf(config: Listening): string | undefined {
  if (config.tls.folder !== undefined || config.tls.insecure) return undefined;
  const { nodes, gateway, metrics } = config;
  const hosts = {
    "nodes.host": nodes.host,
    "gateway.host": gateway.certificate === undefined ? gateway.host : "localhost",
    "metrics.host": metrics.enabled ? metrics.host : "localhost",
  };
  const exposed = Object.entries(hosts).filter(([, host]) => !isLoopback(host));
  if (exposed.length === 0) return undefined;
  const where = exposed.map(([setting, host]) => `${setting} ${host}`).join(", ");
  return (
    `${where} would be exposed to the network without TLS: set tls.folder (create it ` +
    'with "taskmesh certs init"), or enable this setting'
  );
}
