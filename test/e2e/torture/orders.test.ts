// Runs multi-step orders while workers and leaders are killed and Redis is wiped. Progress triggers the faults,
// so they hit running orders on a machine of any speed.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  type Client,
  connect,
  RefusedError,
  UnavailableError,
} from "../../../src/sdk/client/index.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { Prng } from "../../simulation/raft/prng.js";
import { COMPACTING } from "../../support/compacting.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";
import { SingleRedis } from "./single-redis.js";

const WORKER = fileURLToPath(new URL("order-worker.mjs", import.meta.url));
const ORDERS = 400;
const FAULTS = [
  "kill-worker",
  "kill-leader",
  "wipe-redis",
  "kill-worker",
  "flush-redis",
  "kill-leader",
  "kill-worker",
  "wipe-redis",
] as const;
/** These roll back after their second step. */
const REJECTED_ORDERS = 40;
const STEPS = 3 * ORDERS - REJECTED_ORDERS;
/** The last fault comes after 960 of the 1,160 steps. */
const STEPS_PER_FAULT = 120;
const TIMEOUT_MS = 120_000;

interface StepEntry {
  readonly id: string;
  readonly name: string;
  readonly fence: number;
  readonly key?: string;
  /** What `ctx.step` returned; null when the step's function starts. */
  readonly committed: string | null;
}

/** Follows the workers' journal, whose lines are in real-time order. */
class StepJournal {
  readonly file: string;
  readonly commits = new Map<string, StepEntry>();
  readonly violations: string[] = [];
  /** By order: the results that undos have received, in the order of their first executions. */
  readonly undone = new Map<string, Set<string>>();
  executions = 0;
  readonly #keys = new Map<string, string | undefined>();
  #offset = 0;

  constructor(folder: string) {
    this.file = path.join(folder, "steps.jsonl");
    writeFileSync(this.file, "");
  }

  resultOf(id: string, name: string): string | undefined {
    return this.commits.get(`${id} ${name}`)?.committed ?? undefined;
  }

  read(): void {
    const lines = readFileSync(this.file).toString("latin1", this.#offset).split("\n");
    for (const line of lines.slice(0, -1)) {
      this.#offset += line.length + 1;
      this.#check(JSON.parse(line) as StepEntry);
    }
  }

  #check(entry: StepEntry): void {
    const key = `${entry.id} ${entry.name}`;
    const first = this.commits.get(key);
    if (entry.committed === null) {
      const [, undone] = entry.name.split("undo ");
      if (undone === undefined) this.executions += 1;
      else this.undone.set(entry.id, (this.undone.get(entry.id) ?? new Set<string>()).add(undone));
      if ((this.#keys.get(key) ?? entry.key) !== entry.key)
        this.violations.push(`${key} has two keys`);
      this.#keys.set(key, entry.key);
      // A stalled worker with an older fence cannot know of the commit.
      if (first && entry.fence >= first.fence) this.violations.push(`${key} ran after its commit`);
    } else if (first === undefined) this.commits.set(key, entry);
    else if (first.committed !== entry.committed) this.violations.push(`${key} has two results`);
  }
}

let mesh: MeshProcess;
let client: Client;
let journal: StepJournal;
let nodes: readonly string[];
const workers: ChildProcess[] = [];

beforeAll(async () => {
  const retries = { maxLosses: 100, maxLapses: 100 };
  // A wiped Redis is rebuilt from a snapshot. If a worker is killed during an election, its tasks wait for a
  // whole lease.
  const config = { raft: COMPACTING, worker: { leaseMs: 3_000 }, retries };
  mesh = await MeshProcess.start({ config });
  await waitFor("the mesh supports steps", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
  nodes = (await mesh.http.workers()).map(({ address }) => address);
  client = await connect({ nodes, timeoutMs: TIMEOUT_MS });
  journal = new StepJournal(mesh.folder);
  await Promise.all([startWorker("hang"), startWorker()].map((output) => once(output, "data")));
}, TIMEOUT_MS);

afterAll(async () => {
  for (const worker of workers) worker.kill("SIGKILL");
  await Promise.all([client.close(), mesh.close()]);
});

function startWorker(...mode: string[]): NodeJS.ReadableStream {
  const worker = spawn(process.execPath, [WORKER, nodes.join(), journal.file, ...mode], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  workers.push(worker);
  return worker.stdout;
}

/** Throws if the target has not restarted since the previous fault. */
async function inject(fault: (typeof FAULTS)[number]): Promise<true> {
  if (fault === "kill-worker") {
    workers.shift()?.kill("SIGKILL");
    startWorker();
  } else if (fault === "kill-leader") process.kill(mesh.nodePid(await mesh.leaderId()), "SIGKILL");
  else await new SingleRedis(mesh, new Prng(1)).injectFault(fault);
  return true;
}

async function retrying<Value>(call: () => Promise<Value>): Promise<Value> {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      await sleep(error.retryAfterMs ?? 100);
    }
  }
}

/** Never resends an acknowledged event, so a lost one leaves its order waiting. */
async function decide(id: string, isApproved: boolean): Promise<void> {
  try {
    await retrying(() => client.sendEvent(id, "approval", isApproved && `approved ${id}`));
  } catch (error) {
    journal.read();
    const wasDelivered =
      error instanceof RefusedError &&
      (journal.resultOf(id, "ship") !== undefined || journal.undone.has(id));
    if (!wasDelivered) journal.violations.push(`approving ${id} failed: ${String(error)}`);
  }
}

test("all orders finish or roll back, no committed step runs again, and no key or event is lost", async () => {
  await retrying(() => client.queues.pause("default"));
  const submit = (index: number) =>
    retrying(() => client.submit("order", null, { idempotencyKey: `order-${index}` }));
  const orders = await Promise.all(Array.from({ length: ORDERS }, (_, index) => submit(index)));
  const ids = orders.map(({ id }) => id);
  const rejected = new Set(ids.filter((_, index) => index % (ORDERS / REJECTED_ORDERS) === 0));
  const approve = (id: string) => decide(id, !rejected.has(id));
  // A dependent task preserves the results when Redis is wiped. It runs after the last fault.
  await retrying(() => client.queues.pause("audit"));
  const audit = await retrying(() =>
    client.submit("audit", null, {
      queue: "audit",
      after: ids,
      onDependencyFailure: "run",
      idempotencyKey: "audit",
    }),
  );
  // Events arrive before the order starts, as it suspends, or during a later fault.
  const third = (remainder: number): Set<string> =>
    new Set(ids.filter((_, index) => index % 3 === remainder));
  const [early, racing, late] = [third(0), third(1), third(2)];
  const approvals = [...early].map(approve);
  const approveCharged = (waiting: Set<string>): void => {
    journal.read();
    for (const id of waiting) {
      if (journal.resultOf(id, "charge") === undefined) continue;
      waiting.delete(id);
      approvals.push(approve(id));
    }
  };
  const waitForCommittedSteps = (steps: number): Promise<true> => {
    const probe = (): true => {
      approveCharged(racing);
      if (journal.commits.size >= steps) return true;
      throw new Error([`${journal.commits.size} so far`, ...journal.violations].join("\n"));
    };
    return waitFor(`${steps} steps are committed`, probe, TIMEOUT_MS);
  };
  await Promise.all(approvals);
  await retrying(() => client.queues.resume("default"));

  for (const [index, fault] of FAULTS.entries()) {
    await waitForCommittedSteps((index + 1) * STEPS_PER_FAULT);
    approveCharged(late);
    await waitFor(fault, () => inject(fault), TIMEOUT_MS);
  }
  approvals.push(...[...late].map(approve));
  await waitForCommittedSteps(STEPS);
  await Promise.all(approvals);
  await retrying(() => client.queues.resume("audit"));
  const results = await audit.result({ timeoutMs: TIMEOUT_MS });

  journal.read();
  expect(journal.violations).toEqual([]);
  expect(results).toMatchObject(
    ids.map((id) => {
      const [reserve, charge, ship] = ["reserve", "charge", "ship"].map((name) =>
        journal.resultOf(id, name),
      );
      expect([...(journal.undone.get(id) ?? [])], id).toEqual(
        rejected.has(id) ? [charge, reserve] : [],
      );
      if (rejected.has(id)) return { id, status: "dead" };
      return {
        id,
        status: "completed",
        result: { reserve, charge, ship, approval: `approved ${id}` },
      };
    }),
  );
  expect(journal.executions, "the faults interrupted some steps").toBeGreaterThan(STEPS);
  const verified = await waitFor("the mesh can be audited", () =>
    mesh.http.expectOk("POST", "/cluster/verify"),
  );
  expect(verified).toMatchObject({ contradictions: [] });
}, 360_000);
