// The commands of the CLI, on the gateway at BENCH_GATEWAY_URL.
import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import {
  cancelledTask,
  fewDead,
  fewPending,
  newSchedule,
  pendingTask,
  stoppedTask,
} from "./native-fixture.mjs";
import { given } from "./serve.mjs";

/** @typedef {import("./serve.mjs").Cases<import("./native-fixture.mjs").Fixture>} Cases */

const ENTRY = fileURLToPath(new URL("../../dist/cli/child.js", import.meta.url));

/** The commands without a case, by reason. */
const UNTIMED_COMMANDS = {
  "it runs until it is stopped": ["up", "server", "node", "gateway", "events", "outbox"],
  "it works on local files": ["init", "config", "certs", "tokens", "keys", "completion"],
  "it needs a node's machine": ["probe", "backup", "restore", "recover", "upgrade-check", "redis"],
  "it disrupts the mesh": ["drain", "transfer", "chaos", "resume-copy"],
  "it is a benchmark, or has one": ["bench", "scenario", "import", "export"],
};
export const UNTIMED = Object.fromEntries(
  Object.entries(UNTIMED_COMMANDS).flatMap(([reason, names]) =>
    names.map((name) => [name, reason]),
  ),
);

/** @type {Cases} */
export const SIZED = {
  submit: (f) => cli`submit succeed --queue ${f.queue} --requires nobody`,
  "submit, --wait": (f) => cli`submit succeed --queue ${f.queue} --wait`,
  cancel: given(pendingTask, (id) => cli`cancel ${id}`),
  retry: given(cancelledTask, (id) => cli`retry ${id}`),
  resolve: given(stoppedTask, (id) => cli`resolve ${id} --done --value 1`),
  edit: given(pendingTask, (id) => cli`edit ${id} --data 1`),
  delete: given(cancelledTask, (id) => cli`delete ${id}`),
  "dead-letters": () => cli`dead-letters`,
  "dead-letters, groups": () => cli`dead-letters groups`,
  "dead-letters, drop": given(fewDead, (ids) => cli`dead-letters drop --ids ${ids.join()}`),
  tasks: () => cli`tasks`,
  "tasks, --search": () => cli`tasks --search needle`,
  "tasks, waiting": () => cli`tasks waiting`,
  "tasks, cancel": given(
    fewPending,
    ({ concurrencyKey }) => cli`tasks cancel --concurrency-key ${concurrencyKey} --yes`,
  ),
  task: (f) => cli`task ${f.id}`,
  "task, --tree": (f) => cli`task ${f.workflowId} --tree`,
  why: given(pendingTask, (id) => cli`why ${id}`),
  queues: () => cli`queues`,
  "queue, show": (f) => cli`queue show ${f.queue}`,
  "queue, set": (f) => cli`queue set ${f.queue} --concurrency 1000`,
  "key, remove": given(fewPending, ({ concurrencyKey }) => cli`key remove ${concurrencyKey} --yes`),
  status: () => cli`status`,
  attention: () => cli`attention`,
  verify: () => cli`verify`,
  compact: () => cli`compact`,
};

/** @type {Cases} */
export const UNSIZED = {
  "one submission": () => cli`submit succeed --queue other`,
  "send-event": given(pendingTask, (id) => cli`send-event ${id} event`),
  steps: (f) => cli`steps ${f.workflowId}`,
  logs: (f) => cli`logs ${f.workflowId}`,
  stream: (f) => cli`stream ${f.workflowId}`,
  results: (f) => cli`results ${f.workflowId}`,
  history: () => cli`history`,
  "key, list": () => cli`key list`,
  "key, set": () => cli`key set known --concurrency 10`,
  "limit, list": () => cli`limit list`,
  "limit, set": () => cli`limit set known --concurrency 10`,
  schedules: () => cli`schedules`,
  "schedule, --run": () => cli`schedule known --run`,
  "schedule, --delete": given(newSchedule, (name) => cli`schedule ${name} --delete`),
  "job-schedulers": () => cli`job-schedulers`,
  workers: () => cli`workers`,
  "raft-log": () => cli`raft-log n1`,
  call: () => run(["call", "mesh.v1.ClusterService/GetCluster", "--node", firstNode()]),
};

/** @param {TemplateStringsArray} parts @param {readonly string[]} values */
function cli(parts, ...values) {
  return run([
    ...String.raw(parts, ...values).split(" "),
    "--url",
    process.env["BENCH_GATEWAY_URL"] ?? "",
  ]);
}

/** @param {readonly string[]} args */
function run(args) {
  return promisify(execFile)(process.execPath, [ENTRY, ...args]);
}

function firstNode() {
  return process.env["TASKMESH_NODES"]?.split(",")[0] ?? "";
}
