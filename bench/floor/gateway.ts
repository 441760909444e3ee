// The gateway of the floor. It encodes each task in the log's format, and responds once the leader has
// responded. Argument: PORT.
import { randomUUID } from "node:crypto";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { encodeRecord } from "./entry.js";
import { connect, listen, encodeUint32s, send } from "./link.js";

interface Task {
  readonly type: string;
  readonly data: unknown;
}

const leader = connect(Number(process.argv[2]));
const pendingCalls = new Map<number, () => void>();
let lastCallId = 0;

function submit(body: string, isAwaited: boolean, response: ServerResponse): void {
  const items = JSON.parse(body) as readonly Task[];
  const tasks = items.map(({ type, data }) => ({ id: randomUUID(), type, data }));
  const encoded = tasks.map(({ id, type, data }) =>
    encodeRecord(Buffer.from(id + JSON.stringify({ type, data }))),
  );
  lastCallId += 1;
  pendingCalls.set(lastCallId, () => {
    const results = tasks.map(({ id, type }) => ({ id, type, status: "pending" }));
    response.setHeader("content-type", "application/json");
    response.end(JSON.stringify({ results }));
  });
  send(leader, "submit", encodeUint32s(lastCallId, Number(isAwaited)), ...encoded);
}

const server = createServer((request: IncomingMessage, response: ServerResponse) => {
  const parts: Buffer[] = [];
  request.on("data", (part: Buffer) => parts.push(part));
  request.on("end", () =>
    submit(Buffer.concat(parts).toString(), request.url === "/awaited", response),
  );
});
listen(leader, {
  hello() {
    server.listen(0, "127.0.0.1", () => process.send?.((server.address() as AddressInfo).port));
  },
  answer(body) {
    const callId = body.readUInt32LE(0);
    pendingCalls.get(callId)?.();
    pendingCalls.delete(callId);
  },
});
send(leader, "hello", encodeUint32s(0));
process.on("disconnect", () => process.exit());
