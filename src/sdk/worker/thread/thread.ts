// The connection thread of an external worker. It keeps the lease alive while handlers block the application
// thread.
import { workerData } from "node:worker_threads";
import { rememberMembers } from "../../client/known-members.js";
import { directoryOf } from "../../client/mesh-location.js";
import { loadCredentials } from "../../client/credentials.js";
import { SharedCell } from "../../../worker/protocol/shared-cell.js";
import { followClock } from "../clock-alignment.js";
import type {
  FromApplication,
  ThreadData,
  ThreadLane,
  ThreadSettings,
  ToApplication,
} from "../messages.js";
import { WatchedAttempts } from "../../../worker/protocol/watched-attempts.js";
import { MeshWorker } from "./mesh-worker.js";
import type { MeshConnectionOptions } from "./node-stream.js";
import { WorkerGroup } from "./worker-group.js";

const { lanes, clockPort } = workerData as ThreadData;

async function openMesh({
  place,
  proofs,
  members = [],
}: ThreadSettings): Promise<MeshConnectionOptions> {
  if (clockPort !== undefined) await followClock(clockPort);
  const credentials = await loadCredentials(proofs);
  rememberMembers(place.nodes, members);
  const directory = await directoryOf(place, credentials.fetch);
  return { directory, channel: credentials.channel };
}

function serve(
  { setting, port }: ThreadLane,
  mesh: MeshConnectionOptions,
  group: WorkerGroup | undefined,
): void {
  const application = new WatchedAttempts<ToApplication>(
    (batch) => port.postMessage(batch),
    new SharedCell(setting.cell),
  );
  const worker = new MeshWorker({ setting, application, mesh, ...(group && { group }) });
  port.on("message", (batch: readonly FromApplication[]) => {
    for (const message of batch) {
      if (message.kind === "capacity") worker.setCapacity(message.capacity);
      else if (message.kind === "stop") void worker.stop(message.graceMs).then(() => port.close());
      else application.handle(message);
    }
  });
  worker.start();
}

/** Reports that the lane could not be set up. The application then stops it. */
function reportSetupFailure({ port }: ThreadLane, error: unknown): void {
  const message = error instanceof Error ? error.message : String(error);
  port.postMessage([{ kind: "refused", message }] satisfies ToApplication[]);
  port.on("message", (batch: readonly FromApplication[]) => {
    if (batch.some(({ kind }) => kind === "stop"))
      port.postMessage([{ kind: "stopped" }] satisfies ToApplication[]);
  });
}

if (lanes[0] !== undefined) {
  void openMesh(lanes[0].setting).then(
    (mesh) => {
      const group = lanes.length > 1 ? new WorkerGroup(mesh) : undefined;
      for (const lane of lanes) serve(lane, mesh, group);
    },
    (error: unknown) => {
      for (const lane of lanes) reportSetupFailure(lane, error);
    },
  );
}
