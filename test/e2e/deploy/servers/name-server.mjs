// A DNS server for the names in /etc/hosts and the file "records". It responds with SERVFAIL while the file "failing"
// exists, and creates the file "listening" once it has started. The message format is that of RFC 1035, section 4.1.
import { createSocket } from "node:dgram";
import { existsSync, readFileSync, writeFileSync } from "node:fs";

const PORT = 53;
const HEADER_BYTES = 12;
const TYPE_AND_CLASS_BYTES = 4;
const TYPE_A = 1;
/** A response, with recursion desired and available. */
const RESPONSE_FLAGS = 0x8180;
const CODES = { ok: 0, serverFailure: 2, unknownName: 3 };
/** A pointer to the question's name, type A, class IN, a TTL of 0 and four bytes of data. */
const RECORD_PREFIX = [0xc0, HEADER_BYTES, 0, TYPE_A, 0, 1, 0, 0, 0, 0, 0, 4];

const socket = createSocket("udp4");
socket.on("message", (query, { port, address }) =>
  socket.send(responseTo(query), port, address, () => undefined),
);
socket.bind(PORT, () => writeFileSync("listening", ""));

function responseTo(query) {
  const labels = [];
  let at = HEADER_BYTES;
  for (; query[at] > 0; at += query[at] + 1)
    labels.push(query.toString("ascii", at + 1, at + 1 + query[at]));
  const type = query.readUInt16BE(at + 1);
  const question = query.subarray(HEADER_BYTES, at + 1 + TYPE_AND_CLASS_BYTES);

  const address = addressOf(labels.join(".").toLowerCase());
  const lookupCode = address === undefined ? CODES.unknownName : CODES.ok;
  const code = existsSync("failing") ? CODES.serverFailure : lookupCode;
  const hasRecord = code === CODES.ok && type === TYPE_A;

  const header = Buffer.alloc(HEADER_BYTES);
  const fields = [query.readUInt16BE(0), RESPONSE_FLAGS | code, 1, hasRecord ? 1 : 0];
  for (const [index, value] of fields.entries()) header.writeUInt16BE(value, 2 * index);
  const record = hasRecord ? [...RECORD_PREFIX, ...address.split(".").map(Number)] : [];
  return Buffer.concat([header, question, Buffer.from(record)]);
}

function addressOf(name) {
  const lines = ["/etc/hosts", "records"].flatMap((file) => readFileSync(file, "utf8").split("\n"));
  return lines.map((line) => line.split(" ")).find(([, host]) => host === name)?.[0];
}
