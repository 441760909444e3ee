// Generates sagas that keep the contract of workflows, and judges them by the ledger of the provider that they call.
// Workers crash, responses are lost, orders are cancelled, and an operator retries them as their errors advise.
import {
  type HandlerContext,
  NonRetryableError,
  type StepContext,
} from "../../../src/worker/attempts/handler.js";
import { Prng } from "../raft/prng.js";
import { Provider, type Receipt } from "./provider.js";
import { type Process, SimulatedTask } from "./simulated-task.js";
import { workflowTask } from "./workflow-task.js";

const FORMS = ["step", "step", "nested step", "child", "child saga", "plain child"] as const;
const MAX_RETRIES = 8;
let orderCount = 0;

/** Creates a given handler in place of a generated one. `call` performs an action, or reverses the one of that ID. */
export type Example = (
  call: (action: string, subject: string, step: StepContext) => Promise<string>,
) => (ctx: HandlerContext) => unknown;

function generate(random: Prng, isExample: boolean) {
  const actions = ["reserve", "charge", "ship"].map((name) => ({
    name,
    form: isExample ? "step" : random.pick(FORMS),
    hasKey: random.chance(0.5),
    takesInput: random.chance(0.5),
    sleeps: random.chance(0.2),
    defect: random.pick(["declined", "unstorable", "", "", "", "", "", ""]),
  }));
  return {
    actions,
    startsInParallel: random.chance(0.4),
    months: isExample ? 1 : random.pick([1, 1, 2]),
    slots: random.pick([1, Infinity]),
  };
}

type Program = ReturnType<typeof generate>;
type Action = Program["actions"][number];

class Order {
  readonly provider = new Provider();
  readonly task: SimulatedTask;
  isFixed = false;
  readonly #unreliable = new Set<string>();

  constructor(
    readonly program: Program,
    readonly random: Prng,
    example: Example | undefined,
  ) {
    this.task = workflowTask((ctx, process) =>
      example ? example(this.#callOfExample(process))(ctx) : this.#handle(ctx, process),
    );
    this.task.sendEventAt(1_500, "approval");
    Object.assign(this.task, { id: `order-${(orderCount += 1)}`, maxMs: 3_600_000 });
    this.task.worker.slots = program.slots;
    this.task.hasBusyWorkers = program.slots === 1 && random.chance(0.3);
    this.task.createChild = (_, data) => this.#createChild(...(data as [Action, number]));
  }

  async #handle(ctx: HandlerContext, process: Process) {
    const [reserve, charge, ship] = this.program.actions as [Action, Action, Action];
    for (let month = 1; month <= this.program.months; month += 1) {
      const act = async (action: Action, input: unknown = null) => {
        if (action.sleeps) await ctx.sleep(`before ${action.name}`, 1_000);
        const undo = this.#undo(process);
        if (action.form?.includes("child")) {
          const key = action.hasKey ? String(month) : undefined;
          return ctx.invoke(action.name, [action, month, action.takesInput && input], {
            key,
            undo,
          });
        }
        const call = this.#call(process, action, month);
        const outer =
          action.form === "step"
            ? call
            : () => ctx.step("call", call, {}).finally(() => process.io(150));
        return ctx.step(action.name, outer, { undo });
      };
      const payment = this.program.startsInParallel
        ? await Promise.all([act(reserve), act(charge)])
        : await act(charge, await act(reserve));
      await act(ship, payment);
      await ctx.sleep("month", 1_000);
    }
  }

  #callOfExample(process: Process): Parameters<Example>[0] {
    return async (name, id, step) => {
      const action = this.program.actions.find((one) => one.name === name);
      return (
        await (action ? this.#call(process, action, 1)(step) : this.#undo(process)({ id }, step))
      ).id;
    };
  }

  #createChild(action: Action, month: number): SimulatedTask {
    const child = new SimulatedTask(async (ctx, process) => {
      const options = action.form === "child saga" ? { undo: this.#undo(process) } : {};
      if (action.sleeps) await ctx.sleep("queue", 500);
      const receipt = await ctx.step(action.name, this.#call(process, action, month), options);
      if (action.hasKey) await ctx.sleep("confirmation", 500);
      return receipt;
    }, this.task.worker);
    return Object.assign(child, {
      isWorkflow: action.form !== "plain child",
      maxMs: this.task.maxMs,
    });
  }

  #call(process: Process, { name, defect, form }: Action, month: number) {
    return ({ idempotencyKey }: StepContext) =>
      this.#send(process, idempotencyKey, () => {
        if (defect === "declined" && !this.isFixed) throw new NonRetryableError("declined");
        const receipt = this.provider.perform(`${name} ${month}`, idempotencyKey);
        const isCyclic = defect === "unstorable" && !this.isFixed && form !== "plain child";
        return isCyclic ? Object.assign(receipt, { request: { receipt } }) : receipt;
      });
  }

  #undo(process: Process) {
    return (receipt: unknown, { idempotencyKey }: StepContext) =>
      this.#send(process, idempotencyKey, () =>
        this.provider.reverse(receipt as Receipt, idempotencyKey),
      );
  }

  /** The first request of a key, or its response, can be lost. */
  async #send({ io }: Process, key: string, request: () => Receipt): Promise<Receipt> {
    const loss = this.#unreliable.has(key) ? undefined : this.random.below(8);
    this.#unreliable.add(key);
    await io(this.random.between(1, 200));
    if (loss === 0) throw new Error("connection refused");
    const receipt = request();
    await io(this.random.between(1, 200));
    if (loss === 1) throw new Error("connection reset");
    return receipt;
  }
}

function errorOf({ outcome }: SimulatedTask): string | undefined {
  return outcome?.kind === "failure" ? outcome.failure.error?.name : undefined;
}

/** Returns the violations, and how each of the order's runs has ended. */
export async function checkSaga(seed: number, example?: Example) {
  const random = new Prng(seed);
  const program = generate(random, example !== undefined);
  const order = new Order(program, random, example);
  const { task, provider } = order;
  const [violations, endings] = [provider.misuses, [] as string[]];
  const wanted = program.actions.flatMap(({ name }) =>
    Array.from({ length: program.months }, (_, month) => `${name} ${month + 1}`),
  );
  const injectFaults = () => {
    if (random.chance(0.5)) task.injectAt(random.between(1, 3_000), "cancel");
    for (let count = random.below(3); count > 0; count -= 1)
      task.injectAt(random.between(1, 4_000), random.pick(["crash", "stall", "shutdown"] as const));
  };
  injectFaults();
  await task.finish();
  while (task.outcome?.kind !== "result" && endings.length < MAX_RETRIES) {
    await task.idle(5_000);
    const error = errorOf(task) ?? "cancelled";
    const tasks = task.worker.tasks;
    const needsAttention = tasks.some(
      (one) =>
        one.notices.some((notice) => /^un(?:stopped|confirmed)/.test(notice)) ||
        errorOf(one) === "UndoFailedError",
    );
    if (provider.active.size > 0 && !needsAttention)
      violations.push(`the order is ${error} with ${[...provider.active.values()].join()}`);
    if (["ReplayDivergedError", "StaleResultError"].includes(error))
      violations.push("it was stopped");
    endings.push(error);
    const message = JSON.stringify(task.outcome ?? "");
    // The operator reverses what a rollback reports. Any other remaining effect needs a decision.
    if (error === "UndoFailedError")
      for (const [id, action] of provider.active)
        if (message.includes(action.split(" ")[0] ?? "")) provider.active.delete(id);
    for (const child of tasks.slice(1))
      if (errorOf(child) === "UndoFailedError") await child.retry();
    const isOwnStep = (action: string) =>
      program.actions.some(({ name, form }) => action.startsWith(name) && form?.includes("step"));
    if (![...provider.active.values()].every(isOwnStep)) return { violations, endings, order };
    order.isFixed = endings.length > 1 || random.chance(0.6);
    if (endings.length === 1) injectFaults();
    const first = task.records.find(({ name }) => !name.startsWith("taskmesh:"))?.name;
    const restarts =
      error !== "UndoFailedError" &&
      provider.active.size === 0 &&
      endings.length < 3 &&
      random.chance(0.2);
    await task.retry(
      restarts && first
        ? { fromStep: first }
        : { failed: message.includes("--failed") || random.chance(0.2) },
    );
  }
  if (task.outcome?.kind !== "result")
    violations.push(`it ends with ${JSON.stringify(task.outcome)}`);
  else if ([...provider.active.values()].sort().join() !== wanted.sort().join())
    violations.push(`it has completed with ${[...provider.active.values()].join()}`);
  return { violations, endings: [...endings, "completed"], order };
}
