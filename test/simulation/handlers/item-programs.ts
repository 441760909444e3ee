// Generates workflows that keep the contract: their I/O is in steps, and each item has names of its own. Several tasks
// run on one worker with faults, and an operator retries the items that fail.
import { type HandlerContext, NonRetryableError } from "../../../src/worker/attempts/handler.js";
import { Prng } from "../raft/prng.js";
import { type Limit, limiter, moduleLimiter } from "./limiter.js";
import type { Process, SimulatedTask } from "./simulated-task.js";
import { workflowTask } from "./workflow-task.js";

const IDS = [
  ["ada", "bob", "cy", "dee", "eve"],
  ["0", "1", "2", "3", "4"],
  ["3", "1", "5", "2", "4"],
  ["ada", "b2", "cy", "4", "eve"],
];

function generate(random: Prng) {
  const items = random.pick(IDS)?.slice(0, random.between(2, 5)) ?? [];
  const limit = random.pick(["none", "run", "module", "module", "loop"]);
  return {
    ...{ items, limit, size: random.between(1, 3) },
    around: random.pick(["step", "branch"]),
    separator: random.pick(["-", " ", ":"]),
    between: random.pick([
      "",
      "",
      "invoke",
      "submit",
      "patched",
      limit === "module" ? "" : "sleep",
    ]),
    broken: items
      .filter(() => random.chance(0.2))
      .map((id) => `${random.pick(["load", "draft"])} ${id}`),
    reacts: random.chance(0.3),
    sortsLater: random.chance(0.5),
  };
}

/** Returns the violations. */
export async function checkItemProgram(seed: number): Promise<unknown[]> {
  const random = new Prng(seed);
  const program = generate(random);
  const { items, separator, between, around } = program;
  const [shared, violations] = [moduleLimiter(program.size), [] as unknown[]];
  let { broken } = program;
  const handle = async (ctx: HandlerContext, process: Process) => {
    const own = limiter(program.limit === "run" ? program.size : Infinity);
    const limit = program.limit === "module" ? shared(process) : own;
    const within = (part: string): Limit => (part === around ? limit : (work) => work());
    const step = async (stage: string, id: string) => {
      const act = async () => {
        await process.io(random.between(1, 300));
        if (broken.includes(`${stage} ${id}`)) throw new NonRetryableError("unavailable");
        return id;
      };
      const result = await within("step")(() => ctx.step(`${stage}${separator}${id}`, act));
      if (result !== id) violations.push(`${stage} ${id} received ${result}`);
    };
    const [drafted, errors] = [[] as string[], [] as unknown[]];
    const branch = async (id: string) => {
      try {
        await step("load", id);
        if (between === "sleep") await ctx.sleep(`wait${separator}${id}`, random.between(1, 900));
        if (between === "invoke" || between === "submit")
          await ctx[between]("audit", id, { key: id });
        if (between !== "patched" || ctx.patched("drafts")) await step("draft", id);
        drafted.push(id);
      } catch (error) {
        errors.push(error);
        if (program.reacts) await step("warn", id);
      }
    };
    if (program.limit === "loop") for (const id of items) await branch(id);
    else await Promise.all(items.map((id) => within("branch")(() => branch(id))));
    await ctx.sleep("approval", 2_000);
    for (const id of program.sortsLater ? drafted.toSorted() : drafted) await step("send", id);
    if (errors.length > 0) throw new AggregateError(errors);
  };
  const tasks: SimulatedTask[] = [];
  while (tasks.length < (program.limit === "module" ? 3 : 1))
    tasks.push(Object.assign(workflowTask(handle, tasks[0]), { maxMs: 1_800_000 }));
  const [first] = tasks as [SimulatedTask];
  const crash = () => random.chance(0.5) && first.injectAt(random.between(1, 2_000), "crash");
  crash();
  await first.finish();
  broken = [];
  crash();
  for (const task of tasks) {
    if (program.broken.length > 0) await task.retry({ failed: true });
    if (task.outcome?.kind !== "result")
      violations.push(JSON.stringify(task.outcome ?? "stuck").slice(0, 200));
    violations.push(...task.notices);
    for (const stage of ["load", "draft", "send"]) {
      const count = task.records.filter(({ name }) => name.startsWith(stage)).length;
      if (count !== items.length) violations.push(`${stage} was committed ${count} times`);
    }
  }
  return violations.length > 0
    ? [`seed ${seed}`, ...new Set(violations), JSON.stringify(program)]
    : [];
}
