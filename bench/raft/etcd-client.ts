// An etcd client process that makes one KV.Put call per value on one HTTP/2 connection. It speaks gRPC directly
// over node:http2, at a third of the cost of grpc-js, so that the client is not the bottleneck.
import { type ClientHttp2Session, connect, constants, type IncomingHttpHeaders } from "node:http2";
import { BinaryReader, BinaryWriter } from "@bufbuild/protobuf/wire";
import { measure } from "./measure.js";
import { handleCommands, sendToParent } from "./messages.js";

const FRAME_HEADER_BYTES = 5;
const KEY = Buffer.from("bench/key");

let session: ClientHttp2Session | undefined;

handleCommands(async (command) => {
  switch (command.kind) {
    case "connect":
      session?.close();
      session = connect(`http://${command.address}`);
      await waitUntilConnected(session);
      sendToParent({ kind: "connected", leads: await isLeader(session) });
      return;
    case "load": {
      const connection = session;
      if (connection === undefined) throw new Error("not connected");
      const measured = await measure(command.load, async (value) => {
        const put = new BinaryWriter().uint32(10).bytes(KEY).uint32(18).bytes(value).finish();
        await call(connection, "/etcdserverpb.KV/Put", put);
      });
      sendToParent({ kind: "measured", measured });
      return;
    }
    case "peers":
      throw new Error("a client has no peers");
  }
});

function waitUntilConnected(connection: ClientHttp2Session): Promise<void> {
  return new Promise((resolve, reject) => {
    connection.once("connect", () => resolve());
    connection.once("error", reject);
  });
}

/** Maintenance.Status returns the member ID (field 2 of field 1) and its leader's ID (field 4). */
async function isLeader(connection: ClientHttp2Session): Promise<boolean> {
  const status = await call(connection, "/etcdserverpb.Maintenance/Status", new Uint8Array(0));
  const reader = new BinaryReader(status);
  let member = "";
  let leader = "";
  while (reader.pos < reader.len) {
    const [field, wireType] = reader.tag();
    if (field === 1) member = memberIdOf(reader.bytes());
    else if (field === 4) leader = String(reader.uint64());
    else reader.skip(wireType);
  }
  return member !== "" && member === leader;
}

function memberIdOf(header: Uint8Array): string {
  const reader = new BinaryReader(header);
  while (reader.pos < reader.len) {
    const [field, wireType] = reader.tag();
    if (field === 2) return String(reader.uint64());
    reader.skip(wireType);
  }
  return "";
}

/** Makes a unary call and returns the response bytes. */
function call(
  connection: ClientHttp2Session,
  path: string,
  request: Uint8Array,
): Promise<Uint8Array> {
  const frame = Buffer.alloc(FRAME_HEADER_BYTES + request.byteLength);
  frame.writeUInt32BE(request.byteLength, 1);
  frame.set(request, FRAME_HEADER_BYTES);
  return new Promise((resolve, reject) => {
    const stream = connection.request({
      [constants.HTTP2_HEADER_METHOD]: "POST",
      [constants.HTTP2_HEADER_PATH]: path,
      "content-type": "application/grpc",
      te: "trailers",
    });
    const parts: Buffer[] = [];
    stream.on("data", (part: Buffer) => parts.push(part));
    let status = "";
    stream.on("trailers", (trailers: IncomingHttpHeaders) => {
      status = String(trailers["grpc-status"]);
    });
    stream.on("error", reject);
    stream.on("end", () => {
      if (status === "0") resolve(Buffer.concat(parts).subarray(FRAME_HEADER_BYTES));
      else reject(new Error(`${path} ended with status ${status}`));
    });
    stream.end(frame);
  });
}
