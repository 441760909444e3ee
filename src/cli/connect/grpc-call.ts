// Calls a method of a node that is known by its definition alone.
import {
  type ChannelCredentials,
  Client,
  credentials,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { PROBLEM_METADATA_KEY } from "../../rpc/transport/status.js";
import { callUnary, type UnaryStub } from "../../rpc/transport/unary-client.js";
import { ExitError } from "../exit.js";
import type { GrpcMethod } from "./grpc-methods.js";

export interface CalledNode {
  /** host:port */
  readonly address: string;
  /** Default: no TLS. */
  readonly channel?: ChannelCredentials | undefined;
}

/** @throws ExitError with the status where the call fails */
export async function callOnce(
  node: CalledNode,
  method: GrpcMethod,
  request: object,
  timeoutMs: number,
): Promise<object> {
  const client = connect(node);
  try {
    const { path, requestSerialize, responseDeserialize } = method;
    const stub: UnaryStub<object, object | undefined> = (...call) =>
      client.makeUnaryRequest(path, requestSerialize, responseDeserialize, ...call);
    const answer = await callUnary(stub, request, { deadlineMs: Date.now() + timeoutMs });
    if (answer.error !== null) throw failure(node, answer.error);
    if (answer.response === undefined) throw new ExitError(`${node.address} returned no response`);
    return answer.response;
  } finally {
    client.close();
  }
}

/** The answers, until there are no more. @throws ExitError with the status where the call fails */
export async function* callForStream(
  node: CalledNode,
  method: GrpcMethod,
  request: object,
): AsyncIterable<object> {
  const client = connect(node);
  try {
    const { path, requestSerialize, responseDeserialize } = method;
    yield* client.makeServerStreamRequest(
      path,
      requestSerialize,
      responseDeserialize,
      request,
    ) as AsyncIterable<object>;
  } catch (error) {
    throw failure(node, error as ServiceError);
  } finally {
    client.close();
  }
}

function connect({ address, channel = credentials.createInsecure() }: CalledNode): Client {
  return new Client(address, channel, NODE_CHANNEL_OPTIONS);
}

function failure({ address }: CalledNode, error: ServiceError): ExitError {
  if (error.code === status.UNAVAILABLE && error.metadata.get(PROBLEM_METADATA_KEY).length === 0) {
    return new ExitError(
      `cannot reach a node at ${address}: start the mesh, or specify another with --node`,
    );
  }
  return new ExitError(`${address} returned ${statusLine(error)}`);
}

/** The status of a call that failed, and what the node says of it. */
export function statusLine({ code, details }: ServiceError): string {
  return `${status[code]}: ${details}`;
}
