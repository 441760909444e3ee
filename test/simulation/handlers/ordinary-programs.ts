// Generates handlers with guards that read a database, early returns and loops over changing lists. A deploy
// changes their steps between runs, and every run may go to another worker.
import type { HandlerContext } from "../../../src/worker/attempts/handler.js";
import { Prng } from "../raft/prng.js";
import { type Process, SimulatedTask } from "./simulated-task.js";
import { monotonicMs } from "./virtual-clock.js";

const LEAVES = [
  "step",
  "step",
  "child",
  "step with child",
  "caught",
  "rethrown",
  "timer race",
  "sleep race",
  "step race",
  "I/O race",
  "sleep",
] as const;
const GROUPS = ["sequence", "all", "guard", "loop", "map"] as const;
const DURATIONS_MS = [10, 70, 310, 1_130];
/** Round trips to the mesh account for pauses up to this long. */
const MAX_IDLE_MS = 100;

interface Statement {
  readonly kind: (typeof LEAVES | typeof GROUPS)[number];
  readonly id: string;
  /** The name of its step, which a deploy can change. */
  readonly name: string;
  readonly ms: number;
  readonly rivalMs: number;
  readonly body: readonly Statement[];
}

function generate(random: Prng, id: string, depth: number): Statement {
  const isLeaf = depth === 0 || random.chance(0.3);
  const duration = () => (random.pick(DURATIONS_MS) ?? 0) + random.below(40);
  const body = Array.from({ length: isLeaf ? 0 : 1 + random.below(3) }, (_, index) =>
    generate(random, `${id}.${index}`, depth - 1),
  );
  const kind = random.pick<Statement["kind"]>(isLeaf ? LEAVES : GROUPS) ?? "step";
  return { kind, id, name: id, ms: duration(), rivalMs: duration(), body };
}

/** Adds, renames, removes and reorders statements. */
function deploy(random: Prng, statements: readonly Statement[], version: number): Statement[] {
  const changed = statements.flatMap((old): Statement[] => {
    const statement = { ...old, body: deploy(random, old.body, version) };
    const name = `${old.id}v${version}`;
    const change = random.below(8);
    if (change === 0) return [];
    if (change === 1) return [{ ...old, kind: "step", id: name, name, body: [] }, statement];
    const isRenamed = change === 2 && (old.kind === "step" || old.kind === "step with child");
    return [isRenamed ? { ...statement, name } : statement];
  });
  return random.chance(0.15) ? changed.toReversed() : changed;
}

/** The application's state, which outlives its runs. */
class Application {
  readonly violations: string[] = [];
  readonly finishedGuards = new Set<string>();
  readonly decisions = new Map<string, string>();
  readonly tries = new Map<string, number>();
  readonly submitted = new Set<string>();
  hasRethrown = false;

  constructor(
    readonly random: Prng,
    readonly task: () => SimulatedTask,
  ) {}
}

/** One call of the handler. It tracks the time in which the handler waits for nothing of its own. */
class Run {
  readonly asked = new Set<string>();
  readonly #startMs = monotonicMs();
  #ownWaits = 0;
  #activeAtMs = monotonicMs();

  constructor(
    readonly app: Application,
    readonly ctx: HandlerContext,
    readonly process: Process,
  ) {}

  checkPace(): void {
    const idleMs = monotonicMs() - this.#activeAtMs;
    if (this.#ownWaits === 0 && idleMs > MAX_IDLE_MS)
      this.app.violations.push(`the run was idle for ${idleMs} ms before ${monotonicMs()}`);
    this.#activeAtMs = monotonicMs();
  }

  async own<Value>(wait: Promise<Value>): Promise<Value> {
    this.checkPace();
    this.#ownWaits += 1;
    const value = await wait;
    this.checkPace();
    this.#ownWaits -= 1;
    return value;
  }

  sleep(name: string, ms: number): Promise<void> {
    this.asked.add(name);
    const record = this.app.task().records.find((one) => one.name === name);
    const isOver = record !== undefined && record.atMs + ms + MAX_IDLE_MS < this.#startMs;
    return isOver ? this.ctx.sleep(name, ms) : this.own(this.ctx.sleep(name, ms));
  }

  step(name: string, ms: number, effect?: (tries: number) => unknown): Promise<string> {
    const { app, process } = this;
    this.asked.add(name);
    this.checkPace();
    return this.ctx.step(name, async () => {
      if (!process.isAlive) await process.io(0);
      if (app.task().records.some((record) => record.name === name))
        app.violations.push(`${name} ran after its commit`);
      await this.own(process.io(ms));
      app.tries.set(name, (app.tries.get(name) ?? 0) + 1);
      await effect?.(app.tries.get(name) ?? 0);
      return name;
    });
  }

  act(id: string, decision: string): Promise<string> {
    const { decisions, violations } = this.app;
    return this.step(`${id}=${decision}`, 5, () => {
      if ((decisions.get(id) ?? decision) !== decision) violations.push(`${id} took both branches`);
      decisions.set(id, decision);
    });
  }

  async submit(id: string, key?: string): Promise<void> {
    await this.ctx.submit("child", id, { key });
    this.checkPace();
    this.app.submitted.add(JSON.stringify(id));
  }

  async sequence(statements: readonly Statement[], item: string): Promise<void> {
    for (const statement of statements) await this.statement(statement, item);
  }

  async statement(statement: Statement, item: string): Promise<unknown> {
    const { app, process } = this;
    const { kind, ms, rivalMs, body } = statement;
    const [id, name] = [statement.id + item, statement.name + item];
    const query = () => this.own(process.io(1 + app.random.below(20)));
    const list = () => query().then(() => ["/a", "/b", "/c"].filter(() => app.random.chance(0.7)));
    const race = async (rival: () => Promise<unknown>) => {
      const members = [() => this.step(name, ms), rival];
      const winner = await Promise.race(
        (ms % 2 === 0 ? members : members.toReversed()).map((start) => start()),
      );
      return this.act(id, winner === name ? "step" : "rival");
    };
    switch (kind) {
      case "step":
        return this.step(name, ms);
      case "sleep":
        return this.sleep(name, ms);
      case "child":
        return this.submit(id, id);
      case "step with child":
        return this.step(name, ms, () => this.submit(id, id));
      case "caught":
        return this.step(name, ms, (tries) => tries === 1 && Promise.reject(new Error(id))).then(
          () => this.act(id, "succeeded"),
          () => this.act(id, "caught"),
        );
      case "rethrown":
        return this.step(name, ms, () => {
          if (app.hasRethrown) return;
          app.hasRethrown = true;
          throw new Error("rethrown");
        });
      case "timer race":
        return race(() => this.own(process.native(rivalMs)));
      case "sleep race":
        return race(() => this.sleep(`${name} limit`, rivalMs));
      case "step race":
        return race(() => this.step(`${name} rival`, rivalMs));
      case "I/O race": {
        const branch = this.step(name, ms)
          .then(query)
          .then(() => "step");
        // If the sleep ends during the query, and a parallel race delays its replay, the query can win instead.
        const limitMs = Math.abs(rivalMs - ms) < 150 ? rivalMs + 400 : rivalMs;
        const limit = this.sleep(`${name} limit`, limitMs).then(() => "rival");
        return this.act(id, await Promise.race([branch, limit]));
      }
      case "sequence":
        return this.sequence(body, item);
      case "all":
        return Promise.all(body.map((member) => this.statement(member, item)));
      case "guard":
        await query();
        if (!app.finishedGuards.has(id)) await this.sequence(body, item);
        return app.finishedGuards.add(id);
      case "loop":
        for (const next of await list()) await this.sequence(body, item + next);
        return undefined;
      case "map":
        return Promise.all((await list()).map((next) => this.sequence(body, item + next)));
    }
  }
}

/** Returns one line for each violation. */
export async function checkOrdinaryProgram(seed: number): Promise<string[]> {
  const random = new Prng(seed);
  let program = ["p", "q"].map((id) => generate(random, id, random.below(3)));
  const versions = [program];
  const app = new Application(random, () => task);
  const returnsEarly = random.chance(0.2);
  const fences = new Set<number>();
  let lastRun: Run | undefined;
  const task: SimulatedTask = new SimulatedTask(async (ctx, process) => {
    if (fences.has(ctx.fence)) app.violations.push("an assignment called the handler twice");
    fences.add(ctx.fence);
    if (ctx.fence > 1 && versions.length < 3 && random.chance(0.5))
      versions.push((program = deploy(random, program, versions.length)));
    const run = (lastRun = new Run(app, ctx, process));
    if (returnsEarly && app.finishedGuards.has("all")) return;
    await run.sequence(program, "");
    await run.sleep("first", 3_000);
    app.finishedGuards.add("all");
    await run.sleep("second", 3_000);
    run.checkPace();
  });
  task.isWorkflow = seed % 5 < 2;
  task.backoffMs = 10;
  task.hasBusyWorkers = seed % 2 === 0;
  if (random.chance(0.5)) task.injectAt(random.below(4_000), "crash");

  const outcome = await task.finish();

  const { violations } = app;
  const failures = task.history.filter(({ kind }) => kind === "failure");
  if (outcome?.kind !== "result" || failures.length > Number(app.hasRethrown))
    violations.push(`the task failed or did not finish: ${JSON.stringify(failures).slice(0, 400)}`);
  const children = [...task.childData.values()];
  if (new Set(children).size < children.length) violations.push("a child ran twice");
  if ([...app.submitted].some((data) => !children.includes(data)))
    violations.push("a child was skipped");
  const passed = task.records
    .map(({ name }) => name)
    .filter((name) => !name.startsWith("taskmesh:") && lastRun?.asked.has(name) !== true);
  if (passed.join() !== task.unused.join())
    violations.push(`the unused steps are not ${passed.join()}`);
  if (violations.length > 0) {
    violations.push(`seed ${seed}`, ...versions.map(describe));
    violations.push(
      ...task.records.map(({ name, value, fence, atMs }) => `${atMs} #${fence} ${name} ${value}`),
    );
  }
  return violations;
}

function describe(statements: readonly Statement[]): string {
  return statements
    .map(
      ({ kind, name, ms, rivalMs, body }) =>
        `${name}:${kind}(${describe(body) || `${ms}, ${rivalMs}`})`,
    )
    .join(", ");
}
