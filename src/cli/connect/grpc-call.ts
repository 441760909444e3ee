// Calls a node's gRPC methods dynamically, from their definitions.
import { readdirSync } from "node:fs";
import { fileURLToPath } from "node:url";
import {
  type ChannelCredentials,
  Client,
  credentials,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import { loadSync, type MethodDefinition, type PackageDefinition } from "@grpc/proto-loader";
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { hideSecrets } from "../../contract/input/secret-text.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { PROBLEM_METADATA_KEY } from "../../rpc/transport/status.js";
import { tlsMismatchAt } from "../../rpc/transport/tls-mismatch.js";
import { callUnary, type UnaryStub } from "../../rpc/transport/unary-client.js";
import { ExitError, usageError, messageOf } from "../../tooling/exit.js";

export interface TargetNode {
  /** host:port */
  readonly address: string;
  /** Default: no TLS. */
  readonly channel?: ChannelCredentials | undefined;
}

/** @throws ExitError with the gRPC status if the call fails */
export async function callOnce(
  node: TargetNode,
  method: GrpcMethod,
  request: object,
  timeoutMs: number,
): Promise<object> {
  const client = connect(node);
  try {
    const { path, requestSerialize, responseDeserialize } = method;
    const stub: UnaryStub<object, object | undefined> = (...call) =>
      client.makeUnaryRequest(path, requestSerialize, responseDeserialize, ...call);
    const result = await callUnary(stub, request, { deadlineMs: Date.now() + timeoutMs });
    if (result.error !== null) throw callError(node, result.error);
    if (result.response === undefined) throw new ExitError(`${node.address} returned no response`);
    return result.response;
  } finally {
    client.close();
  }
}

/**
 * Yields the responses of a server stream.
 * @throws ExitError with the gRPC status if the call fails
 */
export async function* callForStream(
  node: TargetNode,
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
    throw callError(node, error as ServiceError);
  } finally {
    client.close();
  }
}

function connect({ address, channel = credentials.createInsecure() }: TargetNode): Client {
  return new Client(address, channel, NODE_CHANNEL_OPTIONS);
}

function callError({ address }: TargetNode, error: ServiceError): ExitError {
  if (error.code === status.UNAVAILABLE && error.metadata.get(PROBLEM_METADATA_KEY).length === 0) {
    const remedy =
      tlsMismatchAt(address)?.message ?? "start the mesh, or specify another with --node";
    return new ExitError(`cannot reach a node at ${hideSecrets(address)}: ${remedy}`);
  }
  return new ExitError(`${address} returned ${statusLine(error)}`);
}

/** Formats the status code and details of a failed call. */
export function statusLine({ code, details }: ServiceError): string {
  return `${status[code]}: ${details}`;
}

// Loads a node's methods from the .proto files, and parses JSON requests.

export type GrpcMethod = MethodDefinition<object, object>;

const PROTO_FOLDER = fileURLToPath(new URL("../../../proto", import.meta.url));
/** Field names in camel case, 64-bit integers and enums as strings, bytes as base64. */
const JSON_LOADER_OPTIONS = {
  longs: String,
  enums: String,
  bytes: String,
  defaults: true,
} as const;

/** Every method, by its full name: package.Service/Method. */
export function grpcMethods(): ReadonlyMap<string, GrpcMethod> {
  const files = readdirSync(PROTO_FOLDER, { recursive: true, encoding: "utf8" }).filter((name) =>
    name.endsWith(".proto"),
  );
  const methods = Object.values(
    loadSync(files, { ...JSON_LOADER_OPTIONS, includeDirs: [PROTO_FOLDER] }),
  )
    .filter(isService)
    .flatMap((service) => Object.values(service))
    .map((method) => [method.path.slice(1), method] as const);
  return new Map(methods.sort(([one], [other]) => (one < other ? -1 : 1)));
}

/** @throws ExitError if the method is unknown or client-streaming */
export function methodNamed(name: string): GrpcMethod {
  const method = grpcMethods().get(name);
  if (method === undefined) {
    throw usageError(`unknown method ${name}: run \`taskmesh call\` to list the methods`);
  }
  if (method.requestStream) {
    throw usageError(`${name} is a client-streaming method, which this command does not support`);
  }
  return method;
}

/** Formats the method with its request and response types on one line. */
export function signatureOf(name: string, method: GrpcMethod): string {
  const { requestStream, requestType, responseStream, responseType } = method;
  return `${name} (${typeText(requestStream, requestType)}) → ${typeText(responseStream, responseType)}`;
}

/** @throws ExitError if the text is not a JSON object, or has an unknown or mistyped field */
export function requestFrom(method: GrpcMethod, text: string): object {
  const original = parseRequest(text);
  let roundTripped: object;
  try {
    roundTripped = method.requestDeserialize(method.requestSerialize(original));
  } catch (error) {
    throw invalidRequestError(messageOf(error));
  }
  const lost = firstLostField(original, roundTripped, []);
  if (lost !== undefined) throw invalidRequestError(`${lost} is unknown or has the wrong type`);
  return original;
}

function parseRequest(text: string): object {
  const fault = jsonFaultOf(text);
  if (fault !== undefined) throw invalidRequestError([...fault.path, fault.problem].join(" "));
  const value: unknown = JSON.parse(text);
  if (typeof value === "object" && value !== null && !Array.isArray(value)) return value;
  throw invalidRequestError("expected a JSON object");
}

/** Returns the path of the first field that did not survive a protobuf round trip. */
function firstLostField(
  original: unknown,
  roundTripped: unknown,
  path: readonly string[],
): string | undefined {
  if (typeof original !== "object" || original === null) {
    // 64-bit numbers may be given as numbers or as text.
    return String(original) === String(roundTripped) ? undefined : path.join(".");
  }
  if (typeof roundTripped !== "object" || roundTripped === null) return path.join(".");
  for (const [name, inner] of Object.entries(original)) {
    const found: unknown = Object.hasOwn(roundTripped, name)
      ? roundTripped[name as never]
      : undefined;
    const lost = firstLostField(inner, found, [...path, name]);
    if (lost !== undefined) return lost;
  }
  return undefined;
}

function invalidRequestError(reason: string): ExitError {
  return usageError(`invalid request: ${reason}`);
}

function typeText(isStream: boolean, { type }: GrpcMethod["requestType"]): string {
  const { name } = type as { readonly name: string };
  return isStream ? `stream ${name}` : name;
}

type Definition = PackageDefinition[string];

function isService(definition: Definition): definition is Readonly<Record<string, GrpcMethod>> {
  return !("format" in definition);
}
