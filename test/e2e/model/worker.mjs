// An application's worker whose handler requests an instruction from the test before each call. See
// scripted-worker.ts.
import { createWorker, NonRetryableError } from "taskmesh/worker";

const HOUR_MS = 3_600_000;
/** @type {Map<number, (instruction: any) => void>} */
const waiting = new Map();
let runCount = 0;

/** @param {object} message */
const send = (message) => process.send?.(message);
process.on("message", (/** @type {any} */ { run, instruction }) => waiting.get(run)?.(instruction));
process.on("disconnect", () => process.exit());

/** @type {import("taskmesh/worker").Handler<any>} */
async function scripted({ id, data: { n, version }, priority }, ctx) {
  const run = (runCount += 1);
  ctx.signal.addEventListener("abort", () => {
    send({ kind: "aborted", run });
    waiting.get(run)?.({ kind: "aborted" });
  });
  ctx.log.info(`task ${n}`);
  let previous;
  for (let position = 0; ; position += 1) {
    send({ kind: "ask", run, n, version, priority, id, fence: ctx.fence, position, previous });
    const instruction = await new Promise((resolve) => waiting.set(run, resolve));
    waiting.delete(run);
    const name = `action ${position}`;
    switch (instruction.kind) {
      case "step":
        previous = await ctx.step(name, () => {
          send({ kind: "effect", run, n, position });
          return `${process.pid}/${run}`;
        });
        break;
      case "child": {
        const { type, data, ...options } = instruction.submission;
        previous = (await ctx.submit(type, data, options)).id;
        break;
      }
      case "children": {
        const { total, completed, dead, cancelled } = await ctx.waitForChildren({
          descendants: instruction.descendants,
        });
        previous = { total, completed, dead, cancelled };
        break;
      }
      case "event":
        previous = await Promise.race([
          ctx.waitForEvent(instruction.name),
          // Stands for native I/O that finishes while the task is suspended.
          ...(instruction.isRaced ? [new Promise((resolve) => waiting.set(run, resolve))] : []),
        ]);
        if (previous.kind === "interrupt") await ctx.step("interrupted", () => undefined);
        break;
      case "sleep":
        await ctx.sleep(name, HOUR_MS);
        break;
      case "snooze":
        return ctx.snooze(1);
      case "complete":
        return instruction.result;
      case "fail":
        throw Object.assign(new Error("on purpose", { cause: { code: "EBOOM" } }), {
          name: "Boom",
        });
      case "reject":
        throw new NonRetryableError("on purpose");
      default:
        throw ctx.signal.reason;
    }
  }
}

const nodes = process.argv.slice(2);
await createWorker({ nodes, concurrency: 200, handlers: { scripted } }).start();
send({ kind: "started" });
