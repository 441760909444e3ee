// Generates workflows whose parallel branches share names, and runs several tasks of each on one worker with faults.
// Every result names its branch, and the next step checks it.
import { type HandlerContext, NonRetryableError } from "../../../src/worker/attempts/handler.js";
import { Prng } from "../raft/prng.js";
import { type Limit, limiter, moduleLimiter } from "./limiter.js";
import { CANCELLED, type Process, SimulatedTask } from "./simulated-task.js";
import { monotonicMs } from "./virtual-clock.js";

type Stage = { name: string; kind: string; hasId: boolean; isPatched?: boolean };

const KINDS = [
  "step",
  "step",
  "step",
  "undoable",
  "undoable",
  "flaky",
  "sleep",
  "invoke",
  "submit",
];

function generate(random: Prng) {
  const limit = random.pick(["none", "none", "run", "module", "module"]);
  const around = random.pick(["step", "branch"]);
  const isNested = random.chance(0.15);
  // A handler must not sleep while it holds a slot that other tasks share.
  const kinds = isNested
    ? ["step", "step", "flaky"]
    : KINDS.filter((kind) => kind !== "sleep" || limit !== "module" || around === "step");
  const stage = (name: string): Stage => ({
    name,
    kind: random.pick(kinds),
    hasId: random.chance(0.2),
  });
  const stages = ["load", "draft", "send", "file"].slice(0, random.between(2, 4)).map(stage);
  const change = random.pick(["none", "none", "none", "add", "remove", "swap", "outside", "patch"]);
  const at = random.between(0, stages.length - 1);
  const added = { ...stage("added"), isPatched: change === "patch" && !isNested };
  const deployed = {
    add: stages.toSpliced(at, 0, added),
    patch: stages.toSpliced(at, 0, added),
    remove: stages.toSpliced(at, 1),
    swap: stages.toReversed(),
  }[change ?? ""];
  return {
    ...{ limit, around, isNested, stages, change, deployed: deployed ?? stages },
    size: random.between(1, 3),
    items: Array.from({ length: random.between(2, 6) }, (_, index) => `item${index}`),
    rounds: random.between(1, 2),
    tasks: limit === "module" ? random.between(2, 4) : 1,
    ending: random.pick(["return", "return", "return", "fail", "cancel"]),
    deployAtMs: random.between(100, 5_000),
    faults: Array.from({ length: random.between(0, 2) }, () => ({
      atMs: random.between(1, 6_000),
      fault: random.pick(["crash", "stall", "shutdown"] as const),
    })),
  };
}

type Program = ReturnType<typeof generate>;

/** One task, and the idempotent services that it calls. */
class Order {
  readonly violations: string[] = [];
  readonly effects = new Map<string, number>();
  readonly charges = new Set<string>();
  readonly #failed = new Set<string>();
  mustFail: boolean;

  constructor(
    readonly program: Program,
    readonly random: Prng,
  ) {
    this.mustFail = program.ending === "fail";
  }

  async handle(ctx: HandlerContext, process: Process, limit: Limit, isDeployed: boolean) {
    const { items, rounds, around, isNested, change } = this.program;
    const stages = isDeployed ? this.program.deployed : this.program.stages;
    const within = (part: string): Limit => (part === around ? limit : (work) => work());
    const branch = async (item: string) => {
      const results = [item];
      for (const stage of stages) {
        if (stage.isPatched && !ctx.patched("added")) continue;
        const name = stage.hasId ? `${stage.name}:${item}` : stage.name;
        if (stage.kind === "sleep") await ctx.sleep(name, this.random.between(1, 1_500));
        else
          results.push(await within("step")(() => this.#call(ctx, process, stage, name, results)));
      }
      return results;
    };
    for (let round = 1; round <= rounds; round += 1) {
      if (isDeployed && change === "outside") await ctx.step("audit", () => process.io(20));
      const fanOut = () =>
        Promise.all(items.map((item) => within("branch")(() => branch(`${round}.${item}`))));
      const results = await (isNested ? ctx.step("outer", fanOut) : fanOut());
      await ctx.sleep("approval", 4_000);
      await ctx.step("report", () => results.forEach((one) => this.#check("report", one)));
    }
    await ctx.step("close", () => {
      if (this.mustFail) throw new NonRetryableError("closed");
    });
  }

  async #call(
    ctx: HandlerContext,
    process: Process,
    stage: Stage,
    name: string,
    results: string[],
  ) {
    const [item = ""] = results;
    const key = `${stage.name} ${item}`;
    if (stage.kind === "invoke") return String(await ctx.invoke("echo", results.at(-1), { key }));
    if (stage.kind === "submit")
      return ctx.submit("echo", results.at(-1), { key }).then(() => item);
    const act = async () => {
      await process.io(this.random.between(1, 200));
      const mayFail = stage.kind === "flaky" && !this.#failed.has(key);
      this.#failed.add(key);
      if (mayFail && this.random.chance(0.4)) throw new Error("unavailable");
      this.#check(key, results);
      this.effects.set(key, (this.effects.get(key) ?? 0) + 1);
      if (stage.kind === "undoable") this.charges.add(key);
      await process.io(this.random.between(1, 200));
      return item;
    };
    const undo = async (result: string) => {
      await process.io(10);
      this.#check(`undo ${key}`, [item, result]);
      this.charges.delete(key);
    };
    return ctx.step(name, act, stage.kind === "undoable" ? { undo } : {});
  }

  #check(subject: string, results: string[]): void {
    if (new Set(results).size > 1) this.violations.push(`${subject} received ${results.join()}`);
  }
}

/** Returns the violations, and how each task ended at first. */
export async function checkBranchingProgram(seed: number) {
  const random = new Prng(seed);
  const program = generate(random);
  const { change, ending, faults, deployAtMs, stages, deployed } = program;
  const shared = moduleLimiter(program.size);
  let isReverted = change === "none";
  const runs: { order: Order; task: SimulatedTask }[] = [];
  while (runs.length < program.tasks) {
    const order = new Order(program, random);
    const task: SimulatedTask = new SimulatedTask((ctx, process) => {
      const own = limiter(program.limit === "run" ? program.size : Infinity);
      const isDeployed = !isReverted && monotonicMs() >= deployAtMs;
      return order.handle(
        ctx,
        process,
        program.limit === "module" ? shared(process) : own,
        isDeployed,
      );
    }, runs[0]?.task.worker);
    runs.push({
      order,
      task: Object.assign(task, { isWorkflow: true, backoffMs: 1_100, maxMs: 900_000 }),
    });
  }
  const first = runs[0]?.task as SimulatedTask;
  first.worker.slots = random.pick([2, Infinity]);
  for (const { atMs, fault } of faults) first.injectAt(atMs, fault);
  if (change !== "none") first.injectAt(deployAtMs, "crash");
  if (ending === "cancel") first.injectAt(random.between(1, 4_000), "cancel");
  const fromMs = random.between(1, 20_000);
  first.outage = { fromMs, toMs: fromMs + 3_000, target: random.pick(["requests", "responses"]) };
  await first.finish();

  const endings = runs.map(({ task }) => endingOf(task));
  isReverted ||= change !== "patch" || program.isNested;
  for (const { order, task } of runs) {
    const expectThat = (holds: boolean, rule: string) =>
      holds ||
      order.violations.push(`${rule}: ${JSON.stringify(task.outcome ?? null).slice(0, 260)}`);
    const mayStop = deployed !== stages && !deployed.some(({ isPatched }) => isPatched);
    expectThat(mayStop || endingOf(task) !== "ReplayDivergedError", "stopped without a reason");
    const wasKilled = faults.length > 0 || change !== "none";
    if (endingOf(task) === "UndoFailedError") expectThat(wasKilled, "an undo failed");
    if (endingOf(task) === "ReplayDivergedError") await task.retry();
    if (["cancelled", "NonRetryableError"].includes(endingOf(task))) {
      expectThat(order.charges.size === 0, `still charged for ${[...order.charges].join()}`);
      order.mustFail = false;
      await task.retry();
    }
    // The new code may have committed shared steps in its own order, which the old code cannot repeat.
    // The order of names with IDs is not recorded until a shared one follows.
    const isMixed =
      stages[0]?.hasId === true ||
      program.limit !== "none" ||
      change === "swap" ||
      ending !== "return";
    const isNamed = { ReplayDivergedError: mayStop && isMixed, UndoFailedError: wasKilled }[
      endingOf(task)
    ];
    expectThat(isNamed ?? endingOf(task) === "result", "did not finish");
    for (const [id, data] of task.childData)
      expectThat(id.endsWith(JSON.parse(data) as string), `child ${id} received ${data}`);
    if (endingOf(task) !== "result") continue;
    for (const { name, kind } of stages.filter((stage) => deployed.includes(stage))) {
      if (!["step", "flaky", "undoable"].includes(kind)) continue;
      const keys = [...(kind === "undoable" ? order.charges : order.effects.keys())];
      const count = keys.filter((key) => key.startsWith(name)).length;
      expectThat(count === program.items.length * program.rounds, `${name} ran for ${count} items`);
    }
    if (!wasKilled && ending === "return")
      expectThat(
        [...order.effects.values()].every((count) => count === 1),
        "a step ran twice",
      );
  }
  const violations = runs.flatMap(({ order }) => order.violations);
  return { violations, endings, program };
}

function endingOf({ outcome, isCancelled }: SimulatedTask): string {
  if (outcome === undefined ? isCancelled : outcome === CANCELLED) return "cancelled";
  return (outcome?.kind === "failure" ? outcome.failure.error?.name : outcome?.kind) ?? "stuck";
}
