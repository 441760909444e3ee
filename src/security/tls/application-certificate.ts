// Loads an application's certificate, and takes the mesh name from it.
import path from "node:path";
import { type CertificateFiles, readKeyPair, CertificateError } from "./certificate-files.js";
import { CertificateWatch } from "./certificate-watch.js";
import { identityOf } from "./identity.js";

/** A directory created by `taskmesh certs`, whose client certificate is used, or the individual files. */
export type CertificateSource = string | CertificateFiles;

/**
 * Loads the certificate and reloads it when its files change, until the watch is closed.
 * @throws CertificateError if the files cannot be used
 */
export function watchApplicationCertificate(location: CertificateSource): CertificateWatch {
  const files = typeof location === "string" ? filesIn(location) : location;
  const identity = identityOf(readKeyPair(files).chain[0]);
  if (identity === undefined) {
    throw new CertificateError(
      `${files.certificate} has no mesh identity: create a certificate with "taskmesh certs client"`,
    );
  }
  return new CertificateWatch({ mesh: identity.mesh, owner: { role: "client" }, files });
}

function filesIn(folder: string): CertificateFiles {
  const location = (file: string): string => path.resolve(folder, file);
  return {
    ca: location("ca.crt"),
    certificate: location("client.crt"),
    key: location("client.key"),
  };
}
