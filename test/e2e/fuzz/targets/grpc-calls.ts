// Fuzzes every client method of a node with nonsensical messages and malformed bytes. Each call must succeed or
// fail with a status that attributes the error correctly.
import { Client, credentials, Metadata, type ServiceError, status } from "@grpc/grpc-js";
import type { DescMethod } from "@bufbuild/protobuf";
import { GRPC_RIGHTS } from "../../../../src/security/access/grpc-calls.js";
import { loadProtoFiles } from "../../../../src/rpc/transport/proto-files.js";
import { edgeCaseMessage } from "../edge-case-messages.js";
import { base64, corruptBytes } from "../edge-case-values.js";
import { type FuzzTarget, MishandledInput, type OpenTarget } from "../target.js";

const TIMEOUT_MS = 1_000;
/**
 * Reconnect after this many cancelled streams. A node treats more than 1,000, plus 33 per second, as a flood
 * and closes the connection.
 */
const STREAMS_PER_CONNECTION = 500;
/** These would legitimately take down the single-node mesh under test. */
const DISRUPTIVE_METHODS = /Drain|SetLink/;

interface Input {
  readonly path: string;
  readonly message: string;
}

export const grpcCalls: FuzzTarget = {
  name: "grpc",
  about: "the gRPC methods that clients may call",
  open: async (): Promise<OpenTarget<Input>> => {
    const { startMesh } = await import("../../../support/start-mesh.js");
    const mesh = await startMesh({ nodes: 1 });
    const connect = (): Client =>
      new Client(mesh.addressOf("n1"), credentials.createInsecure(), {
        "grpc.use_local_subchannel_pool": 1,
      });
    let client = connect();
    let streams = 0;
    const methods = new Map(
      [...loadProtoFiles()]
        .flatMap((one) => (one.kind === "service" ? one.methods : []))
        .map((method): readonly [string, DescMethod] => [pathOf(method), method])
        .filter(([path, method]) => isForClients(path) && !hasRequestStream(method)),
    );
    return {
      parallel: 16,
      generate: (prng) => {
        const [path, method] = prng.pick([...methods]) ?? [];
        if (path === undefined || method === undefined) throw new Error("no gRPC method to fuzz");
        const bytes = edgeCaseMessage(prng, method.input);
        return { path, message: base64(prng.chance(0.1) ? corruptBytes(prng, bytes) : bytes) };
      },
      attempt: async ({ path, message }) => {
        const isStream = methods.get(path)?.methodKind === "server_streaming";
        if (isStream) streams += 1;
        if (streams === STREAMS_PER_CONNECTION) {
          streams = 0;
          client.close();
          client = connect();
        }
        const error = await call(client, path, Buffer.from(message, "base64"), isStream);
        if (error === undefined || !isServerFault(error)) return;
        throw new MishandledInput(`${path}: ${status[error.code]} ${error.details}`);
      },
      close: async () => {
        client.close();
        await mesh.close();
      },
    };
  },
};

function pathOf({ parent, name }: DescMethod): string {
  return `/${parent.typeName}/${name}`;
}

function isForClients(path: string): boolean {
  return GRPC_RIGHTS.get(path) !== "mesh" && !DISRUPTIVE_METHODS.test(path);
}

function hasRequestStream({ methodKind }: DescMethod): boolean {
  return methodKind === "client_streaming" || methodKind === "bidi_streaming";
}

/** gRPC itself reports a request that it cannot decode as INTERNAL. */
function isServerFault({ code, details }: ServiceError): boolean {
  if (code === status.INTERNAL) return !details.startsWith("Error deserializing request");
  return code === status.UNKNOWN || code === status.DATA_LOSS || code === status.UNIMPLEMENTED;
}

function call(
  client: Client,
  path: string,
  bytes: Buffer,
  isStream: boolean,
): Promise<ServiceError | undefined> {
  const identity = (one: Buffer): Buffer => one;
  const options = { deadline: Date.now() + TIMEOUT_MS };
  return new Promise((resolve) => {
    if (!isStream) {
      client.makeUnaryRequest(path, identity, identity, bytes, new Metadata(), options, (error) => {
        resolve(error ?? undefined);
      });
      return;
    }
    const stream = client.makeServerStreamRequest(path, identity, identity, bytes, options);
    stream.on("metadata", () => setImmediate(() => stream.cancel()));
    stream.on("data", () => undefined);
    stream.on("error", resolve);
    stream.on("end", () => resolve(undefined));
  });
}
