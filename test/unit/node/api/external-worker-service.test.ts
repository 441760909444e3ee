// Tests an external worker's stream as the relaying node sees it.
import { expect, test } from "vitest";
import {
  createExternalWorkerService,
  type WorkerConnection,
} from "../../../../src/node/api/workers/external-worker-service.js";
import { createGrpcServer } from "../../../../src/node/api/server/server.js";
import { RawWorker } from "../../../support/raw-worker.js";
import { waitFor } from "../../../support/wait-for.js";
import { afterTest, RecordingLog } from "../../../support/node/api/support.js";

const MESSAGES = 50;

test("a connection signals when all sent messages have been written", async () => {
  const sendingStates: boolean[] = [];
  const connected = (_: unknown, connection: WorkerConnection) => {
    for (let index = 1; index <= MESSAGES; index += 1) {
      connection.send({ $case: "endings", value: { index, attempts: [] } });
    }
    sendingStates.push(connection.isSending);
    const noop = (): void => undefined;
    return {
      onMessage: noop,
      onWritten: () => void sendingStates.push(connection.isSending),
      onStreamEnd: noop,
    };
  };
  const service = createExternalWorkerService({
    workers: { connect: connected },
    log: new RecordingLog(),
  });
  const server = await createGrpcServer({ host: "127.0.0.1", port: 0, services: [service] });
  afterTest(() => server.close(0));
  const worker = new RawWorker(server.address, () => undefined);
  afterTest(() => worker.close());

  worker.hello({ types: ["process"] });

  await waitFor(
    "the connection has signalled that its messages are written",
    () => sendingStates.length > 1,
  );
  expect(sendingStates).toEqual([true, false]);
  await waitFor("the worker has received every message", () => worker.received.length === MESSAGES);
});
