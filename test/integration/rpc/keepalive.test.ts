import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import {
  Client,
  credentials,
  type MethodDefinition,
  type sendUnaryData,
  status,
} from "@grpc/grpc-js";
import { expect, onTestFinished, test } from "vitest";
import { createGrpcServer } from "../../../src/node/api/server/server.js";
import { NODE_CHANNEL_OPTIONS } from "../../../src/rpc/transport/channel-options.js";
import { freePorts } from "../../support/free-ports.js";
import { TcpBalancer } from "../../support/tcp-balancer.js";

const identity = (bytes: Buffer) => bytes;
const METHOD: MethodDefinition<Buffer, Buffer> = {
  ...{ path: "/test.Sizes/Respond", requestStream: false, responseStream: false },
  ...{
    requestSerialize: identity,
    requestDeserialize: identity,
    responseSerialize: identity,
    responseDeserialize: identity,
  },
};

async function serve(respond: (callback: sendUnaryData<Buffer>) => void): Promise<number> {
  const implementation = {
    respond: (_: unknown, callback: sendUnaryData<Buffer>) => respond(callback),
  };
  const services = [{ definition: { respond: METHOD }, implementation }];
  const server = await createGrpcServer({ host: "127.0.0.1", port: 0, services });
  onTestFinished(() => server.close(0));
  return server.port;
}

/** Makes one unary call and returns its status code. */
function call(port: number, requestBytes: number): Promise<status> {
  const options = { ...NODE_CHANNEL_OPTIONS, "grpc.keepalive_time_ms": 100 };
  const client = new Client(`127.0.0.1:${port}`, credentials.createInsecure(), options);
  onTestFinished(() => client.close());
  return new Promise((resolve) => {
    const deadline = Date.now() + 60_000;
    client.makeUnaryRequest(
      METHOD.path,
      identity,
      identity,
      Buffer.alloc(requestBytes),
      { deadline },
      (error) => resolve(error?.code ?? status.OK),
    );
  });
}

test.for([
  ["request", 80_000, 0],
  ["response", 0, 60_000],
] as const)(
  "a ping may wait for seconds behind a %s on a slow link",
  async ([, requestBytes, responseBytes]) => {
    const port = await serve((callback) => callback(null, Buffer.alloc(responseBytes)));
    const link = await TcpBalancer.start([port], { bitsPerSecond: 128_000 });
    onTestFinished(() => link.stop());

    expect(await call(link.port, requestBytes)).toBe(status.OK);
  },
);

test("a call fails before its deadline if the peer stops responding", async () => {
  const sockets: Socket[] = [];
  const port = await serve(() => {
    for (const socket of sockets) socket.unpipe();
  });
  const [relayPort = 0] = await freePorts(1);
  const relay = createServer((client) => {
    const server = connect(port, "127.0.0.1");
    for (const socket of [client, server]) sockets.push(socket.on("error", () => undefined));
    client.pipe(server).pipe(client);
  });
  await once(relay.listen(relayPort, "127.0.0.1"), "listening");
  onTestFinished(() => {
    relay.close();
    for (const socket of sockets) socket.destroy();
  });

  expect(await call(relayPort, 1)).toBe(status.UNAVAILABLE);
});
