// Assigns an operation ID to a write that has none, so that it takes effect once however often it is resent.
import { createHash } from "node:crypto";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import { freshId } from "./fresh-random.js";

/** How long an operation stays valid, in milliseconds of log time. Much longer than any retry period. */
export const OPERATION_LIFETIME_MS = 2 * 60_000;

/**
 * Creates the operation for a call that starts now, with a random ID by default.
 * @param nowMs the best estimate of log time
 */
export function newOperation(nowMs: number, id: string = freshId()): Operation {
  return { id, expiresAtMs: nowMs + OPERATION_LIFETIME_MS, fingerprint: "" };
}

/** The parts of a method used to fingerprint a request, which detects reuse of an operation ID. */
export interface FingerprintedMethod<Request> {
  /** The method's path, as in the .proto file. */
  readonly path: string;
  readonly requestSerialize: (request: Request) => Buffer;
}

/**
 * Attaches an operation to a request. A missing fingerprint is derived from the method and the whole request,
 * identically on every node.
 */
export function withOperation<Request extends { readonly operation?: Operation | undefined }>(
  request: Request,
  operation: Operation,
  { path, requestSerialize }: FingerprintedMethod<Request>,
): Request {
  if (operation.fingerprint !== "") return { ...request, operation };
  // A resend may name another writer.
  const content = requestSerialize({ ...request, operation: undefined, writer: undefined });
  const fingerprint = createHash("sha256").update(path).update(content).digest("base64url");
  return { ...request, operation: { ...operation, fingerprint } };
}
