// A deploy and a leader crash with 1,000 workers, each with its own TLS connections. Fails if the deploy causes an
// election, a live worker loses a job, or a node exceeds its memory limit.
// npm run bench -- fleet
import { setTimeout as sleep } from "node:timers/promises";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { configSchema } from "../src/platform/config/schema.js";
import { waitFor } from "../test/support/wait-for.js";
import { bundlePods, type Journal, Pods, type PodSettings } from "./fleet/pods.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuTimeOf, type Part } from "./measuring/cpu-time.js";
import { requireProc, residentMemory } from "./measuring/process-memory.js";
import { profile, profileOption, profilingEnv } from "./measuring/profiles.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly workers: number;
  readonly processes: number;
  readonly rate: number;
  readonly window: number;
  readonly profile?: string;
}

const SYSTEM = "taskmesh";
const LEADER_KILLED = "leader killed";
/** One job in ten is long, so that some run through the deploy and the election. */
const JOB_MS = { short: 100, long: 5_000, longEvery: 10 };
/** The workers that each process starts together. */
const BATCH = 10;
/** The deploy is paced to take this long, and fails above the limit. */
const DEPLOY_SECONDS = { paced: 50, limit: 60 };
const SETTLE_MS = 8_000;
const RECOVERY_TIMEOUT_MS = 90_000;
const MAX_TAKEOVER_SECONDS = 2;
/** A node's heap limit. Its non-heap memory must fit within this limit too. */
const MAX_MEMORY_MB = configSchema.parse({}).nodes.heapMb;

class Fleet {
  readonly results = new Results("A large fleet", [SYSTEM]);
  readonly #options: Options;
  readonly #system: Taskmesh;
  readonly #pods: readonly Pods[];
  readonly #producer = new Pods();
  /** A worker that is killed, and the one that takes over its job. */
  readonly #crash = { victim: new Pods(), successor: new Pods() };
  #added = 0;

  constructor(options: Options, system: Taskmesh) {
    this.#options = options;
    this.#system = system;
    this.#pods = Array.from({ length: options.processes }, () => new Pods());
  }

  async measure(): Promise<void> {
    const { workers, rate } = this.#options;
    const { mesh } = this.#system;
    const nodes = (await mesh.http.cluster()).members.map(({ address }) => address);
    // As with the connection string from `init`, a worker has a token and no certificate.
    const credentials = { token: mesh.credentials.token, tls: { ca: mesh.clientFiles?.ca } };
    const settings = { nodes, queue: "jobs", ...credentials };
    const bundle = await bundlePods();
    for (const pods of [...this.#pods, this.#producer]) await pods.start(bundle, settings);
    await sleep(SETTLE_MS);
    const empty = await this.#usage();

    print(`starting ${workers} workers`);
    const startMs = performance.now();
    await this.#inBatches("start", 0);
    await this.#waitForFleet();
    this.#add("start", "duration, s", (performance.now() - startMs) / 1_000);
    await sleep(SETTLE_MS);
    const idle = await this.#usage();
    for (const [metric, value] of idle) {
      this.#add(`${workers} idle workers`, metric, value);
      const perHundred = (100 * (value - (empty.get(metric) ?? 0))) / workers;
      this.#add("added by 100 idle workers", metric, perHundred);
    }
    await this.#underLoad(`${rate} jobs/s`, async (workload) => {
      for (const [metric, value] of await this.#usage()) this.#add(workload, metric, value);
    });
    await this.#underLoad("deploy", (workload) => this.#deploy(workload));
    await this.#measureTakeover(bundle, { ...settings, queue: "crash" });
    await this.#underLoad(LEADER_KILLED, (workload) => this.#killLeader(workload));
  }

  async stop(): Promise<void> {
    const all = [...this.#pods, this.#producer, ...Object.values(this.#crash)];
    await Promise.all(all.map(({ program }) => program.stop()));
  }

  /** @param limit the benchmark fails above this value */
  #add(workload: string, metric: string, value: number, limit = Infinity): void {
    this.results.add(SYSTEM, workload, metric, value);
    if (value <= limit) return;
    print(`failed: ${workload}: ${metric} is ${value}, and the limit is ${limit}`);
    process.exitCode = 1;
  }

  /** The CPU share and the memory of the servers, by metric. */
  async #usage(): Promise<Map<string, number>> {
    const windowMs = 1_000 * this.#options.window;
    const parts: Part[] = (await this.#system.parts()).filter(({ name }) => name !== "client");
    const cpu = await cpuTimeOf(parts, () => sleep(windowMs));
    const shares = [{ name: "servers", ms: cpu?.totalMs ?? 0 }, ...(cpu?.parts.slice(0, 2) ?? [])];
    const { mesh } = this.#system;
    const memoryMb = mesh.nodeIds.reduce(
      (sum, id) => sum + residentMemory(mesh.nodePid(id)).now,
      0,
    );
    return new Map([
      ...shares.map(({ name, ms }) => [`% of a core, ${name}`, (100 * ms) / windowMs] as const),
      ["memory of all nodes, MB", memoryMb],
    ]);
  }

  /** Starts or replaces every worker, evenly over `durationMs`. */
  async #inBatches(kind: "start" | "replace", durationMs: number): Promise<void> {
    const { workers, processes } = this.#options;
    const startMs = performance.now();
    await Promise.all(
      this.#pods.map(async (pods, at) => {
        const share = Math.ceil((workers - at) / processes);
        for (let done = 0; done < share; done += BATCH) {
          const dueMs = startMs + (durationMs * (done + (BATCH * at) / processes)) / share;
          await sleep(Math.max(0, dueMs - performance.now()));
          await pods.send({ kind, count: Math.min(BATCH, share - done) });
        }
      }),
    );
  }

  /** Waits until the leader has exactly the fleet's workers, all of them active. */
  async #waitForFleet(): Promise<void> {
    const { http } = this.#system.mesh;
    const pids = this.#pods.map(({ program }) => program.pid);
    const isComplete = async (): Promise<boolean> => {
      const listed = await http.workers().catch(() => []);
      const fleet = listed.filter(
        ({ attachedBy, pid }) => attachedBy !== null && pids.includes(pid),
      );
      if (fleet.length === this.#options.workers && fleet.every(({ state }) => state === "active"))
        return true;
      // Listing the workers is itself a load on the leader.
      await sleep(500);
      return false;
    };
    await waitFor("every worker is active", isComplete, RECOVERY_TIMEOUT_MS);
  }

  /** Adds jobs during `action`, and checks that each runs exactly once. */
  async #underLoad(workload: string, action: (workload: string) => Promise<void>): Promise<void> {
    print(workload);
    const first = this.#added;
    const stopping = new AbortController();
    const adding = this.#addJobs(stopping.signal);
    const acting = this.#profiled(workload, () => action(workload)).finally(() => stopping.abort());
    await Promise.all([adding, acting]);
    let journals: Journal[] = [];
    const countUnfinished = async (): Promise<number> => {
      journals = await Promise.all([...this.#pods, this.#producer].map((one) => one.journal()));
      return this.#added - new Set(journals.flatMap(({ completed }) => completed)).size;
    };
    const deadlineMs = performance.now() + RECOVERY_TIMEOUT_MS;
    while ((await countUnfinished()) > 0 && performance.now() < deadlineMs) await sleep(500);
    this.#add(workload, "jobs", this.#added - first);
    this.#add(workload, "jobs that did not complete", await countUnfinished(), 0);
    const starts = journals.flatMap((one) => one.starts).filter(({ number }) => number >= first);
    const repeats = starts.length - new Set(starts.map(({ number }) => number)).size;
    this.#add(workload, "jobs that started again", repeats, 0);
    const waitsMs = starts.map(({ addedAtMs, startedAtMs }) => startedAtMs - addedAtMs);
    for (const rank of [50, 99])
      this.#add(workload, `add to start, p${rank} ms`, percentile(waitsMs, rank / 100));
    const warnings = journals.reduce((sum, one) => sum + one.warnings, 0);
    this.#add(workload, "warnings of workers so far", warnings);
    this.#addPeakMemory(workload);
  }

  async #profiled(workload: string, work: () => Promise<void>): Promise<void> {
    const folder = this.#options.profile;
    if (folder === undefined) return work();
    const names = workload === LEADER_KILLED ? ["each follower"] : ["leader", "each follower"];
    const nodes = (await this.#system.parts()).filter(({ name }) => names.includes(name));
    const parts = [...nodes, ...(this.#pods[0]?.program.parts() ?? [])];
    return profile(folder, workload, parts, work);
  }

  async #addJobs(signal: AbortSignal): Promise<void> {
    for (let dueMs = performance.now(); !signal.aborted; dueMs += 1_000 / this.#options.rate) {
      await sleep(Math.max(0, dueMs - performance.now()));
      const number = this.#added++;
      const durationMs = number % JOB_MS.longEvery === 0 ? JOB_MS.long : JOB_MS.short;
      await this.#producer.send({
        kind: "add",
        data: { number, durationMs, addedAtMs: Date.now() },
      });
    }
  }

  #addPeakMemory(workload: string): void {
    const { mesh } = this.#system;
    const peaks = mesh.nodeIds.map((id) => residentMemory(mesh.nodePid(id)).peak);
    this.#add(workload, "peak memory of a node, MB", Math.max(...peaks), MAX_MEMORY_MB);
  }

  async #deploy(workload: string): Promise<void> {
    const { http } = this.#system.mesh;
    const { term } = await http.cluster();
    const startMs = performance.now();
    await this.#inBatches("replace", 1_000 * DEPLOY_SECONDS.paced);
    this.#add(workload, "duration, s", (performance.now() - startMs) / 1_000, DEPLOY_SECONDS.limit);
    await this.#waitForFleet();
    this.#add(workload, "until every worker is active, s", (performance.now() - startMs) / 1_000);
    this.#add(workload, "elections", (await http.cluster()).term - term, 0);
  }

  async #killLeader(workload: string): Promise<void> {
    const { http } = this.#system.mesh;
    // Long jobs are running by then.
    await sleep(2_000);
    const { term } = await http.cluster();
    await this.#system.killLeader();
    const startMs = performance.now();
    const termNow = async (): Promise<number> =>
      (await http.cluster().catch(() => ({ term }))).term;
    await waitFor(
      "a new term has begun",
      async () => (await termNow()) > term,
      RECOVERY_TIMEOUT_MS,
    );
    await this.#waitForFleet();
    this.#add(workload, "until every worker is back, s", (performance.now() - startMs) / 1_000);
    await sleep(SETTLE_MS);
    this.#add(workload, "terms", (await termNow()) - term);
  }

  /** Kills a worker that has slowed down, woken for a long job and slowed down again. */
  async #measureTakeover(bundle: string, settings: PodSettings): Promise<void> {
    const { victim, successor } = this.#crash;
    await Promise.all([victim.start(bundle, settings), successor.start(bundle, settings)]);
    await victim.send({ kind: "start", count: 1 });
    await sleep(SETTLE_MS);
    await successor.send({ kind: "add", data: { number: 0, durationMs: 3_600_000, addedAtMs: 0 } });
    const startsOf = async (pods: Pods) => (await pods.journal()).starts;
    await waitFor("the job has started", async () => (await startsOf(victim)).length > 0);
    await successor.send({ kind: "start", count: 1 });
    await sleep(3_000);
    const killedAtMs = Date.now();
    await victim.program.stop();
    await waitFor(
      "the job has moved",
      async () => (await startsOf(successor)).length > 0,
      RECOVERY_TIMEOUT_MS,
    );
    const startedAtMs = (await startsOf(successor))[0]?.startedAtMs ?? Infinity;
    this.#add(
      "worker killed",
      "takeover time, s",
      (startedAtMs - killedAtMs) / 1_000,
      MAX_TAKEOVER_SECONDS,
    );
  }
}

const METHOD = `
  Runs a fleet of native workers on a mesh with TLS. Each worker has a token and four connections of
  its own, but a process runs all its workers in one thread. Jobs take ${JOB_MS.short} ms, and one
  in ${JOB_MS.longEvery} takes ${JOB_MS.long / 1_000} s. There is no peer, and every phase runs
  once.

  The servers' CPU usage and memory are measured without workers, with idle workers and with jobs.
  While jobs arrive, a deploy then replaces every worker in ${DEPLOY_SECONDS.paced} s. Next, an
  extra worker is killed during a job. Last, the leader is killed while jobs arrive, and the time
  until every worker is back is reported.

  The benchmark fails if a job is lost or repeated, the deploy causes an election or takes over
  ${DEPLOY_SECONDS.limit} s, the killed worker's job takes over ${MAX_TAKEOVER_SECONDS} s to
  restart, or a node exceeds ${MAX_MEMORY_MB} MB. On a slow machine, lower --workers. Requires
  Linux.`;

const command = benchmark("fleet", METHOD)
  .option("--workers <count>", "workers", integerParser("--workers", 10, 10_000), 1_000)
  .option("--processes <count>", "processes that run them", integerParser("--processes", 1, 10), 3)
  .option("--rate <count>", "jobs per second", integerParser("--rate", 1, 1_000), 20)
  .option(
    "--window <seconds>",
    "length of a CPU measurement",
    integerParser("--window", 1, 600),
    10,
  )
  .addOption(profileOption("the nodes and one process of workers in each phase"))
  .action(async (options: Options) => {
    requireProc();
    // The nodes and the workers inherit it.
    Object.assign(process.env, profilingEnv(options.profile));
    const settings = { redisSync: "everysec", concurrency: 1, workers: 3 } as const;
    const system = await Taskmesh.start(settings, {}, { tls: true, tokens: true });
    const fleet = new Fleet(options, system);
    try {
      await fleet.measure();
    } finally {
      await fleet.stop();
      await system.stop();
      fleet.results.print();
    }
    fleet.results.write(options);
  });
await run(command);
