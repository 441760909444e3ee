// Commands that maintain a running cluster.
import { setTimeout as sleep } from "node:timers/promises";
import type { Command } from "commander";
import type {
  ClusterJson,
  CompactionJson,
  VerificationJson,
  WorkerJson,
  WorkersJson,
} from "../../../contract/resources/cluster.js";
import { type GatewayClient, objectsOf, textOf } from "../../../tooling/gateway-client.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { ExitError } from "../../../tooling/exit.js";
import { print, printJson, paint, printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { workerTable } from "./status.js";

// `taskmesh drain`: permanently drains a node, and reports when its process can be stopped.

const POLL_INTERVAL_MS = 500;

interface DrainOptions extends ClientOptions {
  readonly wait?: number;
}

export function drainCommand(): Command {
  return clientCommand("drain", "drain a node: it finishes its running tasks and gives up its vote")
    .argument("<node>", "node ID, such as n2")
    .duration("--wait <time>", "wait up to this long for the drain to finish: 90s, 10m")
    .action(drain);
}

async function drain(id: string, options: DrainOptions): Promise<void> {
  const gateway = gatewayOf(options);
  const path = `/workers/${encodeURIComponent(id)}/drain`;
  let worker = await callGateway<WorkerJson>(gateway, path, { method: "POST" });
  if (options.wait !== undefined) worker = await waitUntilDrained(gateway, worker, options.wait);
  printOutput(options, worker, () => workerTable([worker]));
  if (options.json !== true && worker.state === "drained")
    print(`${id} is drained and can be stopped`);
}

async function waitUntilDrained(
  gateway: GatewayClient,
  initial: WorkerJson,
  waitMs: number,
): Promise<WorkerJson> {
  const id = textOf(initial.id);
  const deadlineMs = performance.now() + waitMs;
  let worker: WorkerJson = initial;
  const progress = () => ({
    text: `${id} is ${textOf(worker.state)}, ${textOf(worker.running)} tasks running`,
  });
  return withProgress(progress, async () => {
    while (worker.state !== "drained") {
      if (performance.now() > deadlineMs) {
        throw new ExitError(
          `${id} is still ${textOf(worker.state)} after ${waitMs / 1_000} s, with ` +
            `${textOf(worker.running)} tasks running; the drain continues, check it with ` +
            '"taskmesh workers"',
        );
      }
      await sleep(POLL_INTERVAL_MS);
      const response = await gateway.call<WorkersJson>("/workers");
      const result = objectsOf(response.workers).find((one) => one.id === id);
      // Its process has exited, and it is no longer a member.
      if (result === undefined) return { ...worker, state: "drained" };
      worker = result;
    }
    return worker;
  });
}

// `taskmesh transfer`: transfers leadership.

export function transferCommand(): Command {
  return clientCommand("transfer", "transfer leadership to another voter")
    .argument("[node]", "voter ID, such as n2 (default: the most up-to-date voter)")
    .action(transfer);
}

async function transfer(to: string | undefined, options: ClientOptions): Promise<void> {
  type Transfer = Pick<ClusterJson, "leader">;
  const call = { method: "POST", body: to === undefined ? undefined : { to } } as const;
  const response = await callGateway<Transfer>(gatewayOf(options), "/cluster/transfer", call);
  const { id, term } = response.leader ?? {};
  printOutput(options, response, () => [`${textOf(id)} is the leader in term ${textOf(term)}`]);
}

// `taskmesh verify`: checks that Redis, the assignment table and the log are consistent.

/** For the calls that read every task. */
const FULL_READ = { method: "POST", waitMs: 600_000 } as const;

export function verifyCommand(): Command {
  return clientCommand(
    "verify",
    "check that Redis, the assignment table and the log are consistent",
  ).action(verify);
}

async function verify(options: ClientOptions): Promise<void> {
  const result = await withProgress("reading every task", () =>
    gatewayOf(options).call<VerificationJson>("/cluster/verify", FULL_READ),
  );
  const count = result.contradictionCount;
  if (options.json === true) printJson(result);
  else {
    const { tasks, assignments, tookMs } = result;
    print(
      `${textOf(tasks)} tasks and ${textOf(assignments)} assignments checked in ` +
        `${textOf(tookMs)} ms, up to entry ${textOf(result.redisIndex)}`,
    );
    for (const { taskId, text } of objectsOf(result.contradictions)) {
      print(`${paint("red", textOf(taskId) || "log")} ${textOf(text)}`);
    }
    if (count === 0) print(paint("green", "no inconsistencies"));
  }
  if (count > 0) throw new ExitError(`${count} inconsistencies`);
}

// `taskmesh compact`: erases deleted tasks from disk now, instead of by the deadline.

export function compactCommand(): Command {
  return clientCommand(
    "compact",
    "erase deleted tasks from every member's disk, and clear the event history",
  ).action(compact);
}

async function compact(options: ClientOptions): Promise<void> {
  const result = await withProgress("compacting every member", () =>
    gatewayOf(options).call<CompactionJson>("/cluster/compact", FULL_READ),
  );
  const members = objectsOf(result.members);
  if (options.json === true) printJson(result);
  else {
    for (const { id, done, reason } of members)
      print(`${textOf(id)}: ${done ? "done" : paint("red", textOf(reason))}`);
    const skipped = "files not rewritten, because appendonly is off or BGREWRITEAOF is denied";
    print(`Redis: ${result.redisRewritten ? "append-only file rewritten" : skipped}`);
    if (result.done)
      print(paint("green", `every member is compacted up to entry ${textOf(result.index)}`));
  }
  if (result.done) return;
  const ids = members.filter(({ done }) => !done).map(({ id }) => textOf(id));
  throw new ExitError(`${ids.join(", ")} may still hold deleted tasks: fix the cause and retry`);
}
