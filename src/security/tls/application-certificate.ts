// The certificate of an application, which knows of its mesh what the certificate says.
import path from "node:path";
import { type CertificateFiles, readKeyPair, CertificateError } from "./certificate-files.js";
import { CertificateWatch } from "./certificate-watch.js";
import { identityOf } from "./identity.js";

/** The folder that `taskmesh certs` has made, of which the client's certificate is taken; or each file by itself. */
export type CertificatePlace = string | CertificateFiles;

/** Read again whenever the files change, until it is closed. @throws CertificateError where they cannot be used */
export function watchApplicationCertificate(place: CertificatePlace): CertificateWatch {
  const files = typeof place === "string" ? filesIn(place) : place;
  const identity = identityOf(readKeyPair(files).chain[0]);
  if (identity === undefined) {
    throw new CertificateError(
      `${files.certificate} has no mesh identity: create a certificate with "taskmesh certs client"`,
    );
  }
  return new CertificateWatch({ mesh: identity.mesh, holder: { role: "client" }, files });
}

function filesIn(folder: string): CertificateFiles {
  const place = (file: string): string => path.resolve(folder, file);
  return { ca: place("ca.crt"), certificate: place("client.crt"), key: place("client.key") };
}
