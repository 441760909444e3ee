// The connection thread of an external worker. It keeps the lease alive while handlers block the application
// thread.
import { type MessagePort, workerData } from "node:worker_threads";
import { rememberMembers } from "../../client/known-members.js";
import { directoryOf } from "../../client/mesh-location.js";
import { loadCredentials } from "../../client/credentials.js";
import { SharedCell } from "../../../worker/protocol/shared-cell.js";
import { followClock } from "../clock-alignment.js";
import type { FromApplication, ThreadSettings, ToApplication } from "../messages.js";
import { WatchedAttempts } from "../../../worker/protocol/watched-attempts.js";
import { MeshWorker } from "./mesh-worker.js";

const { port, clockPort, setting } = workerData as {
  readonly port: MessagePort;
  /** Undefined if the threads share a clock. */
  readonly clockPort: MessagePort | undefined;
  readonly setting: ThreadSettings;
};
const application = new WatchedAttempts<ToApplication>(
  (batch) => port.postMessage(batch),
  new SharedCell(setting.cell),
);

/** Reports that the worker could not be set up. The application then stops it. */
function reportSetupFailure(error: unknown): void {
  const message = error instanceof Error ? error.message : String(error);
  port.postMessage([{ kind: "refused", message }] satisfies ToApplication[]);
}

async function openWorker({ place, proofs, members = [] }: ThreadSettings): Promise<MeshWorker> {
  if (clockPort !== undefined) await followClock(clockPort);
  const credentials = await loadCredentials(proofs);
  rememberMembers(place.nodes, members);
  const directory = await directoryOf(place, credentials.fetch);
  const mesh = { directory, channel: credentials.channel };
  return new MeshWorker({ setting, application, mesh });
}

function serve(worker: MeshWorker | undefined): void {
  port.on("message", (batch: readonly FromApplication[]) => {
    for (const message of batch) {
      if (message.kind === "capacity") worker?.setCapacity(message.capacity);
      else if (message.kind !== "stop") application.handle(message);
      else if (worker !== undefined) void worker.stop(message.graceMs).then(() => port.close());
      else port.postMessage([{ kind: "stopped" }] satisfies ToApplication[]);
    }
  });
  worker?.start();
}

void openWorker(setting).then(serve, (error: unknown) => {
  reportSetupFailure(error);
  serve(undefined);
});
