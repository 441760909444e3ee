// A worker without the SDK, following docs/reference/worker-protocol.md. It converts text to upper case. Run it with
// `node docs/examples/protocol-worker.mjs`. Its handler returns immediately, so it uses the short lease and has
// nothing to abort. For long tasks, see go-worker.
import { randomBytes } from "node:crypto";
import { credentials, loadPackageDefinition } from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const PROTO = new URL("../../proto", import.meta.url).pathname;
const loaded = loadSync("mesh/v1/external_worker_service.proto", {
  includeDirs: [PROTO],
  keepCase: true,
  longs: Number,
  defaults: true,
  oneofs: true,
});
const { ExternalWorkerService } = /** @type {any} */ (loadPackageDefinition(loaded)).mesh.v1;

/** @param {{ data: string }} task */
const run = async ({ data }) => ({ upper: String(JSON.parse(data)).toUpperCase() });

const session = randomBytes(8).toString("hex");
let nodes = (process.env["TASKMESH_NODES"] ?? "localhost:50051").split(",");
let attachment = 0;
let seenIndex = 0;
let meshId = "";
/**
 * Every assignment that has not ended in the log, with its report once there is one.
 * @type {Map<string, { task_id: string, fence: number, report?: object }>}
 */
const held = new Map();
/** When each keepalive was sent, and when the lease expires. */
const sentAt = new Map();
let leaseUntil = 0;
/** Assignments up to this log index may have been reassigned while there was no lease. */
let staleThrough = 0;

function attach() {
  attachment += 1;
  const node = nodes[attachment % nodes.length];
  const stream = new ExternalWorkerService(node, credentials.createInsecure()).Work();
  /** @type {NodeJS.Timeout | undefined} */
  let keepaliveTimer;
  const send = (/** @type {object} */ message) => stream.write(message);
  const report = () => {
    const reports = [...held.values()].flatMap((one) => one.report ?? []);
    // No lease is needed: the mesh accepts a report unless it has released the attempt.
    if (reports.length > 0 && keepaliveTimer !== undefined) send({ reports: { reports } });
  };
  stream.on("data", (/** @type {any} */ message) => {
    switch (message.kind) {
      case "welcome": {
        const { worker_id, lease_ms, mesh_id } = message.welcome;
        nodes = message.welcome.nodes;
        if (mesh_id !== meshId) [seenIndex, staleThrough] = [0, 0];
        meshId = mesh_id;
        const keepalive = () => {
          const sequence = Math.max(0, ...sentAt.keys()) + 1;
          sentAt.set(sequence, performance.now());
          send({ keepalive: { sequence } });
        };
        keepalive();
        clearInterval(keepaliveTimer);
        keepaliveTimer = setInterval(keepalive, lease_ms / 4);
        report();
        console.log(`${worker_id} takes tasks`);
        break;
      }
      case "lease": {
        const { sequence, lease_ms, index } = message.lease;
        const isNew = performance.now() >= leaseUntil;
        leaseUntil = Math.max(leaseUntil, (sentAt.get(sequence) ?? -Infinity) + lease_ms);
        for (const known of sentAt.keys()) if (known < sequence) sentAt.delete(known);
        if (isNew) staleThrough = Math.max(staleThrough, index);
        report();
        break;
      }
      case "assignments":
        for (const task of message.assignments.tasks) {
          const { task_id, fence } = task;
          seenIndex = Math.max(seenIndex, fence);
          /** @type {{ task_id: string, fence: number, report?: object }} */
          const attempt = { task_id, fence };
          held.set(task_id, attempt);
          if (performance.now() >= leaseUntil || fence <= staleThrough) {
            attempt.report = { task_id, fence, handed_back: "the lease had run out" };
            report();
            continue;
          }
          const started_at_ms = Date.now();
          void run(task)
            .then((value) => ({ result: JSON.stringify(value) }))
            .catch((error) => ({
              failure: { error: { name: error.name, message: error.message }, retryable: true },
            }))
            .then((outcome) => {
              const finished_at_ms = Date.now();
              attempt.report = { task_id, fence, started_at_ms, finished_at_ms, ...outcome };
              report();
            });
        }
        break;
      case "endings": {
        const { index, attempts } = message.endings;
        seenIndex = Math.max(seenIndex, index);
        for (const { task_id, fence } of attempts) {
          if (held.get(task_id)?.fence === fence) held.delete(task_id);
        }
      }
    }
  });
  stream.on("error", () => {
    clearInterval(keepaliveTimer);
    setTimeout(attach, 100);
  });
  const types = ["upper"];
  const attempts = [...held.values()].map(({ task_id, fence }) => ({ task_id, fence }));
  const known = { seen_index: seenIndex, mesh_id: meshId, held: attempts };
  send({ hello: { name: "upper", session, attachment, slots: 8, types, ...known } });
}

attach();
