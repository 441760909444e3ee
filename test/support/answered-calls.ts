// How a node answers any of its calls to whoever comes: let in, or refused.
import { type ChannelCredentials, Client, credentials, Metadata, status } from "@grpc/grpc-js";
import { readFileSync } from "node:fs";
import type { Holder } from "../../src/security/tls/certificate-files.js";
import type { TestCertificates } from "./certificates.js";

const CLIENT = { role: "client" } as const;
/** The last one after too many wrong tokens. */
const REJECTED = new Set([
  status.UNAUTHENTICATED,
  status.PERMISSION_DENIED,
  status.RESOURCE_EXHAUSTED,
]);

/** Whoever comes to a node: what he shows, and whether he trusts what is shown to him does not matter here. */
export function channelWith(certificates: TestCertificates | undefined, holder: Holder = CLIENT) {
  const trusting = { rejectUnauthorized: false, checkServerIdentity: () => undefined };
  if (certificates === undefined) return credentials.createSsl(null, null, null, trusting);
  const { key, certificate } = certificates.filesOf(holder);
  return credentials.createSsl(null, readFileSync(key), readFileSync(certificate), trusting);
}

/**
 * How a node answers a call: the name of the status that refuses it, or "let in". What is sent cannot be read,
 * so that nothing is done by it.
 */
export async function responseTo(
  address: string,
  path: string,
  channel: ChannelCredentials,
  metadata = new Metadata(),
) {
  const client = new Client(address, channel, { "grpc.ssl_target_name_override": "localhost" });
  const unreadable = (): Buffer => Buffer.from([0xff]);
  const call = client.makeBidiStreamRequest(`/${path}`, unreadable, unreadable, metadata, {
    deadline: Date.now() + 10_000,
  });
  // What is served to the end, or is never over, has answered with its headers.
  const letIn = new Promise<status>((resolve) => {
    call.once("metadata", () => resolve(status.OK));
  });
  const ended = new Promise<status>((resolve) => {
    call.on("error", ({ code }: { code?: status }) => resolve(code ?? status.UNKNOWN));
  });
  call.on("data", () => undefined);
  call.write({});
  call.end();
  const code = await Promise.race([letIn, ended]);
  call.cancel();
  client.close();
  if (code === status.DEADLINE_EXCEEDED || code === status.UNAVAILABLE) return status[code];
  return REJECTED.has(code) ? status[code] : "let in";
}
