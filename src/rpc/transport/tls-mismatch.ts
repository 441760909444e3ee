// Explains a handshake that fails because the client and the node disagree about TLS. gRPC reports only that the
// channel is down, so the explanations are kept here, by address.
import { TOKEN_WITHOUT_TLS, WRONG_IDENTITY } from "../../security/tls/error-codes.js";

/** Above this, the oldest explanation is dropped. */
const MAX_ADDRESSES = 64;

const MAY_NEED_TLS =
  "the server closed the connection: if the mesh uses TLS, use its connection string or set the tls option";
const LACKS_TLS =
  "the server does not use TLS: check the address, or connect without a CA and the tls option";
const ALLOW_TOKEN =
  "if the mesh uses TLS, pass its whole connection string or set the tls option; otherwise set insecure";
const UNTRUSTED = "use the current connection string or CA of this mesh";

/** OpenSSL's errors for a response that is not TLS. */
const NOT_TLS = /^ERR_SSL_(WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG|RECORD_LAYER_FAILURE)$/;
/** The errors of certificate verification. */
const NOT_VERIFIED = /CERT|^UNABLE_TO_|^INVALID_(CA|PURPOSE)$/;

/** A failed handshake, whose message has the remedy. */
export class TlsMismatch extends Error {
  override readonly name = "TlsMismatch";
}

const mismatches = new Map<string, TlsMismatch>();

/** Why the latest connection to the node at `host:port` failed, if TLS was the cause. */
export function tlsMismatchAt(address: string): TlsMismatch | undefined {
  return mismatches.get(address);
}

/** Appends the cause of a failure to its message, if that is a mismatch. */
export function withMismatch(message: string, cause: unknown): string {
  return cause instanceof TlsMismatch ? `${message}; ${cause.message}` : message;
}

/** Records the outcome of a connection attempt. */
export function recordAttempt(address: string, error?: unknown): void {
  mismatches.delete(address);
  if (error instanceof TlsMismatch) mismatches.set(address, error);
  const [oldest = ""] = mismatches.keys();
  if (mismatches.size > MAX_ADDRESSES) mismatches.delete(oldest);
}

/** Returns an error in securing a connection as a mismatch, or else unchanged. */
export function explainTlsFailure(error: unknown): unknown {
  if (!(error instanceof Error) || !("code" in error)) return error;
  const code = String(error.code);
  if (NOT_TLS.test(code)) return new TlsMismatch(LACKS_TLS, { cause: error });
  if (code === TOKEN_WITHOUT_TLS) return new TlsMismatch(`${error.message}: ${ALLOW_TOKEN}`);
  if (code === WRONG_IDENTITY) return new TlsMismatch(error.message);
  if (!NOT_VERIFIED.test(code)) return error;
  const remedy = /EXPIRED|NOT_YET/.test(code) ? "renew it, or correct the clock" : UNTRUSTED;
  const message = `the node's certificate is not trusted (${error.message}): ${remedy}`;
  return new TlsMismatch(message, { cause: error });
}

/** A TLS server closes a plaintext connection without a response, but so does a proxy without a backend. */
export function explainPlaintextFailure(cause: unknown): TlsMismatch {
  return new TlsMismatch(MAY_NEED_TLS, { cause });
}
