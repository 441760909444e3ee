// The protocol between the floor's processes. Each pair shares one gRPC stream of raw bytes, and the first byte
// of a message gives its kind.
import {
  Client,
  credentials,
  type MethodDefinition,
  Server,
  ServerCredentials,
  type ServerDuplexStream,
} from "@grpc/grpc-js";

/** Either end of a stream. */
export interface Link {
  write(bytes: Buffer): boolean;
  on(event: "data", listener: (bytes: Buffer) => void): unknown;
}

const KINDS = ["hello", "entry", "stored", "ended", "submit", "answer"] as const;
type Kind = (typeof KINDS)[number];

const identity = (bytes: Buffer): Buffer => bytes;
const STREAM_METHOD: MethodDefinition<Buffer, Buffer> = {
  path: "/floor.Floor/Talk",
  requestStream: true,
  responseStream: true,
  requestSerialize: identity,
  requestDeserialize: identity,
  responseSerialize: identity,
  responseDeserialize: identity,
};

export function send(link: Link, kind: Kind, ...parts: readonly Buffer[]): void {
  link.write(Buffer.concat([Buffer.of(KINDS.indexOf(kind)), ...parts]));
}

export function listen(link: Link, handlers: Partial<Record<Kind, (body: Buffer) => void>>): void {
  link.on("data", (bytes) => {
    const kind = KINDS[bytes[0] ?? KINDS.length];
    if (kind !== undefined) handlers[kind]?.(bytes.subarray(1));
  });
}

export function connect(port: number): Link {
  const client = new Client(`127.0.0.1:${port}`, credentials.createInsecure());
  return client.makeBidiStreamRequest(STREAM_METHOD.path, identity, identity);
}

/** Resolves with the port. */
export function serve(onLink: (link: Link) => void): Promise<number> {
  const server = new Server();
  const talk = (call: ServerDuplexStream<Buffer, Buffer>): void => onLink(call);
  server.addService({ talk: STREAM_METHOD }, { talk });
  return new Promise((resolve, reject) => {
    server.bindAsync("127.0.0.1:0", ServerCredentials.createInsecure(), (error, port) => {
      if (error === null) resolve(port);
      else reject(error);
    });
  });
}

/** Four bytes for each number. */
export function encodeUint32s(...values: readonly number[]): Buffer {
  const bytes = Buffer.allocUnsafe(4 * values.length);
  values.forEach((value, at) => bytes.writeUInt32LE(value, 4 * at));
  return bytes;
}
