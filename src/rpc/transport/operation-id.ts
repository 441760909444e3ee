// Gives a call that changes something its identity, where whoever sent it gave none: however often it is
// sent from here on, it takes effect once.
import { createHash, randomUUID } from "node:crypto";
import type { Operation } from "../../gen/mesh/v1/operation.js";

/** How long a call may be on its way, milliseconds of log time: far longer than it is sent again. */
export const OPERATION_LIFETIME_MS = 2 * 60_000;

/** The identity of a call that begins now; one of its own by default. @param nowMs log time, as far as is known */
export function newOperation(nowMs: number, id: string = randomUUID()): Operation {
  return { id, expiresAtMs: nowMs + OPERATION_LIFETIME_MS, fingerprint: "" };
}

/** What a call asks for, by which another one under the same id is told from it. */
export interface Asked<Request> {
  /** Of the method, as in the .proto file. */
  readonly path: string;
  readonly requestSerialize: (request: Request) => Buffer;
}

/**
 * The request under an operation. One that does not say what it stands for stands for the method and the whole
 * request, at every node alike.
 */
export function identified<Request extends { readonly operation?: Operation | undefined }>(
  request: Request,
  operation: Operation,
  { path, requestSerialize }: Asked<Request>,
): Request {
  if (operation.fingerprint !== "") return { ...request, operation };
  const content = requestSerialize({ ...request, operation: undefined });
  const fingerprint = createHash("sha256").update(path).update(content).digest("base64url");
  return { ...request, operation: { ...operation, fingerprint } };
}
