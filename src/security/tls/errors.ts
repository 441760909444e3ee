// What can be wrong with the files of a certificate.

/** Thrown where certificates cannot be used; the message names the file and what to do. */
export class CertificateError extends Error {
  override readonly name = "CertificateError";

  /** What a command prints before it exits. */
  get exitLine(): string {
    return this.message;
  }
}
