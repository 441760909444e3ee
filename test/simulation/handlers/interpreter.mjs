// Turns a generated program into a handler. It has no imports, so that the test can compile it to ES2016.

/** @typedef {import("./programs.js").Operation} Operation */

/**
 * @param {Operation} program
 * @param {import("../../../src/worker/attempts/handler.js").HandlerContext} ctx
 * @param {(ms: number) => Promise<void>} native
 * @param {(name: string, ms: number, failures: number) => Promise<void>} work the function of every step
 * @returns {Promise<string[]>} the decisions that it took
 */
export async function interpret(program, ctx, native, work) {
  /** @type {string[]} */
  const decisions = [];
  /** @type {(decision: string, afterMs?: number) => Promise<unknown>} */
  const act = async (decision, afterMs = 0) => {
    if (afterMs > 0) await native(afterMs);
    await ctx.step(decision, () => work(decision, 30, 0));
    return decisions.push(decision);
  };
  /** @type {(op: Operation) => Promise<unknown>} */
  const run = (op) => {
    const { id, ms, failures, members } = op;
    const step = () => ctx.step(id, () => work(id, ms, failures));
    switch (op.kind) {
      case "step":
        return step();
      case "sleep":
        return ctx.sleep(id, ms);
      case "event":
        return ctx.waitForEvent(id);
      case "timed-event":
        return ctx
          .waitForEvent(id, { timeoutMs: ms })
          .then((value) => act(`${id}=${String(value)}`));
      case "native":
        return native(ms);
      case "children":
        return ctx.submit("child", null, { key: id }).then(() => ctx.waitForChildren());
      case "all":
        return Promise.all(members.map(run));
      case "settled":
        return Promise.allSettled(members.map(run));
      case "race":
        return Promise.race(members.map((member, index) => run(member).then(() => index))).then(
          (winner) => act(`${id}=${winner}`, ms),
        );
      case "sequence":
        return (async () => {
          for (const member of members) await run(member);
        })();
      case "limited": {
        const waiting = [...members];
        const lane = async () => {
          for (let next = waiting.shift(); next !== undefined; next = waiting.shift())
            await run(next);
        };
        return Promise.all([lane(), lane()]);
      }
      case "retried":
        return (async () => {
          while (
            await step().then(
              () => false,
              () => true,
            )
          )
            await native(ms);
        })();
      case "options":
        return ctx.step(id, () => work(id, 20, failures), {
          maxAttempts: 5,
          backoff: { delayMs: ms },
        });
      case "guarded":
        return (async () => {
          try {
            await (ms % 3 === 0
              ? ctx.step(id, () => work(id, ms, failures), { maxAttempts: 1 })
              : step());
            await act(`${id}=succeeded`);
          } catch {
            await act(`${id}=caught`, ms % 2 === 0 ? 0 : ms);
          } finally {
            await Promise.all(members.map(run));
          }
        })();
    }
  };
  await run(program);
  return [...decisions];
}
