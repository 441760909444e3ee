// Probes whether a node accepts or rejects a caller for any gRPC method.
import { type ChannelCredentials, Client, credentials, Metadata, status } from "@grpc/grpc-js";
import { readFileSync } from "node:fs";
import { onTestFinished } from "vitest";
import type { CertificateOwner } from "../../src/security/tls/certificate-files.js";
import type { TestCertificates } from "./certificates.js";

const CLIENT = { role: "client" } as const;
/** RESOURCE_EXHAUSTED is returned after too many invalid tokens. */
const REJECTED = new Set([
  status.UNAUTHENTICATED,
  status.PERMISSION_DENIED,
  status.RESOURCE_EXHAUSTED,
]);

/** Returns channel credentials that present the certificate of `subject` and do not verify the server's. */
export function channelCredentialsFor(
  certificates: TestCertificates | undefined,
  subject: CertificateOwner = CLIENT,
) {
  const skipVerification = { rejectUnauthorized: false, checkServerIdentity: () => undefined };
  if (certificates === undefined) return credentials.createSsl(null, null, null, skipVerification);
  const { key, certificate } = certificates.filesOf(subject);
  return credentials.createSsl(
    null,
    readFileSync(key),
    readFileSync(certificate),
    skipVerification,
  );
}

/** The connection lasts until the test finishes. Reuse it, because a handshake costs far more than a probe. */
export function connectProbe(address: string, channel: ChannelCredentials): Client {
  const client = new Client(address, channel, { "grpc.ssl_target_name_override": "localhost" });
  onTestFinished(() => client.close());
  return client;
}

/**
 * Returns the name of the rejecting status, or "let in". The request is malformed on purpose, so that the call
 * has no effect.
 */
export async function probeAccess(client: Client, path: string, metadata = new Metadata()) {
  const malformed = (): Buffer => Buffer.from([0xff]);
  const call = client.makeBidiStreamRequest(`/${path}`, malformed, malformed, metadata, {
    deadline: Date.now() + 10_000,
  });
  // Response headers show that the call was accepted, even if it never finishes.
  const accepted = new Promise<status>((resolve) => {
    call.once("metadata", () => resolve(status.OK));
  });
  const failed = new Promise<status>((resolve) => {
    call.on("error", ({ code }: { code?: status }) => resolve(code ?? status.UNKNOWN));
  });
  call.on("data", () => undefined);
  call.write({});
  call.end();
  const code = await Promise.race([accepted, failed]);
  call.cancel();
  if (code === status.DEADLINE_EXCEEDED || code === status.UNAVAILABLE) return status[code];
  return REJECTED.has(code) ? status[code] : "let in";
}
