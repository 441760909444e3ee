// A worker that runs the suite's programs with the TypeScript SDK. See ../program.ts and ../deployment.ts.
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import path from "node:path";
import { json } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import { createWorker, NonRetryableError, workflow } from "taskmesh/worker";

/** @typedef {import("../program.js").Program} Program */
/** @typedef {import("../program.js").Instruction} Instruction */
/** @typedef {import("taskmesh/worker").StepContext} StepContext */
/** @typedef {{ item?: unknown, result?: unknown, step?: StepContext }} Locals */

const [nodes = "", port = "", folder = ""] = process.argv.slice(2);
const prefix = path.basename(folder);

/** One run of a handler. It returns the promises of `ctx` as they are, as a handler that races them would. */
class Interpreter {
  /** @type {Record<string, unknown>} */
  #variables;
  /** @type {Error | undefined} */
  #caught;
  #ctx;
  #run;

  /**
   * @param {import("taskmesh/worker").HandlerContext} ctx
   * @param {string} run
   */
  constructor(ctx, run) {
    this.#ctx = ctx;
    this.#run = run;
    this.#variables = { attempt: ctx.attempt };
  }

  /** @type {(program: Program, locals: Locals) => unknown} */
  evaluate(program, locals) {
    if (!("op" in program)) return this.#sequence(program, locals);
    const ctx = this.#ctx;
    const op = program;
    const run = (/** @type {Program} */ inner) => this.evaluate(inner, locals);
    const text = (/** @type {string} */ template) => String(this.#fill(template, locals));
    switch (op.op) {
      case "step":
        return ctx.step(
          text(op.name),
          (step) => this.evaluate(op.body, { ...locals, step }),
          this.#optionsOf(op, locals),
        );
      case "sleep":
        return ctx.sleep(text(op.name), op.ms);
      case "sleepUntil":
        return ctx.sleepUntil(text(op.name), new Date(this.#timeOf(op, locals)));
      case "event":
        return ctx
          .waitForEvent(text(op.name), { timeoutMs: op.timeoutMs })
          .then((value) => value ?? null);
      case "invoke":
      case "submit": {
        const data = { run: this.#run, program: op.program, item: text(op.item ?? "") };
        const options = {
          key: op.key && text(op.key),
          uniqueKey: op.uniqueKey && `${this.#run} ${op.uniqueKey}`,
          delayMs: op.delayMs,
          ...this.#optionsOf(op, locals),
        };
        return ctx[op.op](`${prefix}.child`, data, options);
      }
      case "children":
        return ctx
          .waitForChildren({ descendants: op.descendants })
          .then(op.listsStatuses ? statusesOf : countsOf);
      case "patched":
        return ctx.patched(op.name);
      case "now":
        return ctx.now().then(Number);
      case "call": {
        const key = op.omitsKey ? null : (locals.step?.idempotencyKey ?? null);
        return this.#request({ ...op, action: text(op.action), key }, locals.step?.signal);
      }
      case "read":
        return this.#request({ ...op, name: text(op.name), except: op.except ?? null });
      case "clock":
        return Date.now();
      case "timer":
        return setTimeout(op.ms, null);
      case "value":
        return this.#fill(op.value, locals);
      case "unstorable":
        return 1n;
      case "throw":
        return Promise.reject(new (op.isFinal ? NonRetryableError : Error)(op.message));
      case "all":
        return Promise.all(op.branches.map(run));
      case "race":
        return Promise.race(op.branches.map(run));
      case "start":
        return void (this.#variables[op.name] = run(op.body));
      case "join":
        return this.#variables[op.name];
      default:
        return this.#control(op, locals);
    }
  }

  /** @type {(op: Instruction, locals: Locals) => Promise<unknown>} */
  async #control(op, locals) {
    const run = (/** @type {Program} */ inner) => this.evaluate(inner, locals);
    switch (op.op) {
      case "each":
      case "for": {
        const items = /** @type {string[]} */ (await run(op.items));
        const runItem = (/** @type {string} */ item) => this.evaluate(op.body, { ...locals, item });
        if (op.op === "each")
          return this.#ctx.each(
            op.name,
            items,
            { key: String, concurrency: op.concurrency },
            runItem,
          );
        if (op.isParallel) return Promise.all(items.map(runItem));
        const values = [];
        for (const item of items) values.push(await runItem(item));
        return values;
      }
      case "sleepIfAhead": {
        const leftMs = this.#timeOf(op, locals) - Number(await run(op.clock));
        return leftMs > 0 ? this.#ctx.sleep(op.name, leftMs) : null;
      }
      case "let":
        return (this.#variables[op.name] = (await run(op.value)) ?? null);
      case "if":
        return run(((await run(op.value)) ?? null) === op.equals ? op.yes : op.no);
      case "until":
        for (;;) if ((await run(op.body)) === op.equals) return op.equals;
      case "try":
        try {
          return await run(op.body);
        } catch (error) {
          if (op.catch === undefined) throw error;
          this.#caught = /** @type {Error} */ (error);
          this.#variables["error"] = this.#caught.name;
          return await run(op.catch);
        } finally {
          if (op.finally !== undefined) await run(op.finally);
        }
      case "rethrow":
        if (this.#caught === undefined) return null;
        throw op.isWrapped ? new Error("wrapped", { cause: this.#caught }) : this.#caught;
      default:
        throw new NonRetryableError(`unknown instruction ${op.op}`);
    }
  }

  /** @type {(programs: readonly Program[], locals: Locals) => Promise<unknown>} */
  async #sequence(programs, locals) {
    let value;
    for (const program of programs) value = await this.evaluate(program, locals);
    return value ?? null;
  }

  /** @type {(op: { op: string } & import("../program.js").StepOptions, locals: Locals) => object} */
  #optionsOf({ undo, final, maxAttempts, timeoutMs, backoffMs }, locals) {
    const options = {
      final,
      maxAttempts,
      timeoutMs,
      backoff: backoffMs && { type: "fixed", delayMs: backoffMs },
      undo:
        typeof undo === "object"
          ? (/** @type {unknown} */ result, /** @type {StepContext} */ step) =>
              this.evaluate(undo, { ...locals, result, step })
          : undo,
    };
    return Object.fromEntries(Object.entries(options).filter(([, one]) => one !== undefined));
  }

  /** @type {(time: { origin: string, offsetMs: string | number }, locals: Locals) => number} */
  #timeOf({ origin, offsetMs }, locals) {
    return Number(this.#fill(origin, locals)) + Number(this.#fill(offsetMs, locals));
  }

  /** @type {(value: unknown, locals: Locals) => unknown} */
  #fill(value, locals) {
    if (Array.isArray(value)) return value.map((one) => this.#fill(one, locals));
    if (typeof value !== "string") return value;
    /** @type {Record<string, unknown>} */
    const variables = { ...this.#variables, ...locals };
    if (/^\{\w+\}$/.test(value)) return variables[value.slice(1, -1)];
    return value.replaceAll(/\{\w+\}/g, (name) => String(variables[name.slice(1, -1)]));
  }

  /** @type {(request: import("../deployment.js").Request, signal?: AbortSignal) => Promise<unknown>} */
  async #request(request, signal) {
    const socket = connect({ host: "127.0.0.1", port: Number(port), ...(signal && { signal }) });
    socket.write(`${JSON.stringify([this.#run, request])}\n`);
    const response = /** @type {import("../provider.js").Response} */ (await json(socket));
    if ("value" in response) return response.value;
    throw new (response.isFinal ? NonRetryableError : Error)(response.error);
  }
}

/** @typedef {(children: import("taskmesh/worker").FinishedChildren) => unknown} Summary */

/** @type {Summary} */
const countsOf = ({ completed, total }) => `${completed}/${total}`;

/** @type {Summary} */
async function statusesOf(children) {
  const statuses = [];
  for await (const { status } of children.results()) statuses.push(status);
  return statuses;
}

/** @type {(task: { data: unknown }, ctx: import("taskmesh/worker").HandlerContext) => unknown} */
function handle({ data }, ctx) {
  const { run, program, item } = /** @type {{ run: string, program: string, item: string }} */ (
    data
  );
  /** @type {unknown} */
  const parsed = JSON.parse(readFileSync(path.join(folder, `${run}.json`), "utf8"));
  const release = /** @type {import("../program.js").Release} */ (parsed);
  return new Interpreter(ctx, run).evaluate(release[program] ?? [], { item });
}

await createWorker({
  nodes,
  concurrency: 200,
  handlers: {
    [`${prefix}.plain`]: handle,
    [`${prefix}.workflow`]: workflow(handle),
    // An await before the workflow starts does not count against rule 3.
    [`${prefix}.child`]: (task, ctx) => setTimeout(1).then(() => workflow(handle)(task, ctx)),
  },
}).start();
