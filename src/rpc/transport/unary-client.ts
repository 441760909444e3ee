// Makes unary calls to a node, for the gateway, other nodes and the CLI.
import { Metadata, type ServiceError } from "@grpc/grpc-js";

import { type CallOutcome, failureOf } from "./call-outcome.js";
import type { UnaryStub } from "./call-stream.js";
import { waitForConnection, type PeerClients } from "./client-pool.js";
import { tlsMismatchAt } from "./tls-mismatch.js";
import {
  type RequestOf,
  type ResponseOf,
  type ServiceName,
  SERVICES,
  type UnaryName,
} from "../../contract/operations.js";

export type { UnaryStub };

/** A unary method of one of a node's services. */
export type PeerStub<Request, Response> = (peer: PeerClients) => UnaryStub<Request, Response>;

const SERVICE_OF = Object.fromEntries(
  Object.entries(SERVICES).flatMap(([service, methods]) =>
    Object.keys(methods).map((name) => [name, service]),
  ),
) as Readonly<Record<UnaryName, ServiceName>>;

/** The generated client method of an operation. */
export function stubOf<Name extends UnaryName>(
  name: Name,
): PeerStub<RequestOf<Name>, ResponseOf<Name>> {
  return (peer) => {
    const client: object = peer[SERVICE_OF[name]];
    return (Reflect.get(client, name) as UnaryStub<RequestOf<Name>, ResponseOf<Name>>).bind(client);
  };
}

export type UnaryResult<Response> =
  { readonly error: null; readonly response: Response } | { readonly error: ServiceError };

export interface UnaryCallOptions {
  /** Milliseconds since the epoch. */
  readonly deadlineMs: number;
  /** Cancels the call when it is aborted. */
  readonly signal?: AbortSignal | undefined;
  readonly metadata?: Metadata;
}

/** Sends one request. Never rejects: a failed or cancelled call resolves with its status. */
export function callUnary<Request, Response>(
  stub: UnaryStub<Request, Response>,
  request: Request,
  { deadlineMs, signal, metadata = new Metadata() }: UnaryCallOptions,
): Promise<UnaryResult<Response>> {
  return new Promise((resolve) => {
    const call = stub(request, metadata, { deadline: deadlineMs }, (error, response) => {
      signal?.removeEventListener("abort", cancel);
      resolve(error === null ? { error, response } : { error });
    });
    const cancel = (): void => {
      call.cancel();
    };
    signal?.addEventListener("abort", cancel, { once: true });
    if (signal?.aborted === true) cancel();
  });
}

export interface AttemptLimits {
  /** Connect timeout, capped at `timeoutMs`. */
  readonly connectMs: number;
  /** Response timeout, counted from when the connection is ready. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
}

/**
 * Waits for a connection and then sends one request, so that an unreachable node is known not to have executed
 * it. Rejects only with the abort reason of `signal`.
 */
export async function tryPeer<Request, Response>(
  { peer, address }: { readonly peer: PeerClients; readonly address: string },
  stub: PeerStub<Request, Response>,
  request: Request,
  { connectMs, timeoutMs, signal }: AttemptLimits,
): Promise<CallOutcome<Response>> {
  const connected = await waitForConnection(peer, Date.now() + Math.min(connectMs, timeoutMs));
  signal?.throwIfAborted();
  if (!connected) {
    const error = tlsMismatchAt(address) ?? new Error(`no connection to ${address}`);
    return { kind: "not-done", problem: undefined, error };
  }
  const options = { deadlineMs: Date.now() + timeoutMs, signal };
  const result = await callUnary(stub(peer), request, options);
  if (result.error === null) return { kind: "answered", response: result.response };
  signal?.throwIfAborted();
  return failureOf(result.error);
}
