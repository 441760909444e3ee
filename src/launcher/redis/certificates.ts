// Reads the certificate files of Redis and Sentinel, and the certificate that a server really presents.
import { createHash, X509Certificate } from "node:crypto";
import { readFile } from "node:fs/promises";
import { connect, createSecureContext } from "node:tls";
import type { HostPort } from "../../contract/input/host-port.js";
import type { RedisTlsFiles } from "../../platform/redis/endpoint.js";
import { ASK_TIMEOUT_MS } from "../children/probe.js";

export interface CertificateFiles {
  readonly pem: { readonly ca: Buffer; readonly cert: Buffer; readonly key: Buffer };
  /** Changes if any of the three files does. */
  readonly digest: string;
}

export async function readCertificateFiles(files: RedisTlsFiles): Promise<CertificateFiles> {
  const read = (file = ""): Promise<Buffer> => readFile(file);
  const [ca, cert, key] = await Promise.all([
    read(files.ca),
    read(files.certificate),
    read(files.key),
  ]);
  const digest = createHash("sha256").update(ca).update(cert).update(key).digest("hex");
  return { pem: { ca, cert, key }, digest };
}

/** @throws if a server could not start with these files, as while they are being copied */
export function validateCertificateFiles({ pem }: CertificateFiles): void {
  createSecureContext(pem);
  // A secure context accepts empty files.
  if ([pem.ca, pem.cert].some((file) => !file.includes("-----END")) || pem.key.length === 0) {
    throw new Error("a certificate file is incomplete");
  }
}

/**
 * Connects to a TLS port as a client with the same files would.
 * @returns what is wrong with the server's certificate, as a predicate, or undefined
 * @throws if there is no handshake
 */
export function checkServedCertificate(
  address: HostPort,
  { pem }: CertificateFiles,
): Promise<string | undefined> {
  const current = new X509Certificate(pem.cert);
  return new Promise((resolve, reject) => {
    // The listen address may not be in the certificate. The comparison below is stricter than a check of the name.
    const lenient = { rejectUnauthorized: false, checkServerIdentity: () => undefined };
    const socket = connect({ ...address, ...pem, ...lenient, timeout: ASK_TIMEOUT_MS }, () => {
      const served = socket.getPeerX509Certificate();
      if (served?.fingerprint256 !== current.fingerprint256) {
        resolve("does not serve the current certificate");
      } else if (socket.authorized) {
        resolve(undefined);
      } else {
        const reason = String(socket.authorizationError);
        resolve(`serves a certificate that clients reject (${reason}); renew it`);
      }
      // Redis logs a warning for a connection that closes before its side of the handshake has finished.
      socket.end().resume();
    });
    socket.on("error", reject).on("timeout", () => socket.destroy(new Error("timed out")));
  });
}
