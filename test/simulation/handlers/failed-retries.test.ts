// `retry --failed` finishes the failed items of loops and parallel branches. RUNS=5000 is the long check.
import { describe, expect, test, vi } from "vitest";
import { type HandlerContext, NonRetryableError } from "../../../src/worker/attempts/handler.js";
import { Prng } from "../raft/prng.js";
import { limiter } from "./limiter.js";
import { COMPLETED, deadWith, service, workflowTask } from "./workflow-task.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const range = (length: number) => Array.from({ length }, (_, index) => index);

describe("a retry of the failed steps", () => {
  describe.for(["steps", "children"])("that were %s", (source) => {
    /** Loads items in parallel, of which one fails until the retry. */
    async function retried(
      failing: number,
      handler: (ctx: HandlerContext, load: (ids: number[]) => Promise<number[]>) => Promise<void>,
    ) {
      let isBroken = true;
      const fetch = (id: number) => {
        if (isBroken && id === failing) throw new NonRetryableError("unavailable");
      };
      const task = workflowTask((ctx) =>
        handler(ctx, async (ids) => {
          if (source === "steps") {
            const loads = ids.map((id) => ctx.step("load", () => fetch(id)));
            const outcomes = await Promise.allSettled(loads);
            return ids.filter((_, index) => outcomes[index]?.status === "fulfilled");
          }
          for (const id of ids) await ctx.submit("load", id, { key: `item${id}` });
          const loaded: unknown[] = [];
          for await (const { status, result } of (await ctx.waitForChildren()).results())
            if (status === "completed") loaded.push(result);
          return ids.filter((id) => loaded.includes(id));
        }),
      );
      task.isChildDead = (id) => isBroken && task.childData.get(id) === String(failing);
      expect(await task.finish()).toMatchObject(deadWith("some loads failed"));
      isBroken = false;
      return task.retry({ failed: true });
    }

    const NAMES = {
      shared: () => "send",
      index: (index: number) => `send-${index}`,
      id: (_: number, id: number) => `send:${id}`,
    };
    test.for([
      ["shared", 1, "stops"],
      ["index", 3, "completes"],
      ["id", 0, "completes"],
      ["id", 1, "completes"],
      ["id", 3, "completes"],
    ] as const)(
      "and a second loop with %s names after item %i %s",
      async ([names, failing, end]) => {
        const sent: number[] = [];

        const outcome = await retried(failing, async (ctx, load) => {
          const loaded = await load(range(4));
          for (const [index, id] of loaded.entries())
            await ctx.step(NAMES[names](index, id), () => sent.push(id));
          if (loaded.length < 4) throw new NonRetryableError("some loads failed");
        });

        const others = range(4).filter((id) => id !== failing);
        expect(outcome).toMatchObject(end === "stops" ? deadWith("--from-step '") : COMPLETED);
        expect(sent).toEqual(end === "stops" ? others : [...others, failing]);
      },
    );

    test.for([
      ["invoke", "none", 1, "stops"],
      ["invoke", "index", 3, "completes"],
      ["invoke", "id", 1, "completes"],
    ] as const)("and %s with %s as key after item %i %s", async ([method, keys, failing, end]) => {
      const outcome = await retried(failing, async (ctx, load) => {
        const loaded = await load(range(4));
        for (const [index, id] of loaded.entries()) {
          const options = keys === "none" ? {} : { key: NAMES[keys](index, id) };
          await ctx[method]("send", { id }, options);
        }
        if (loaded.length < 4) throw new NonRetryableError("some loads failed");
      });

      expect(outcome).toMatchObject(end === "stops" ? deadWith("{ key }") : COMPLETED);
    });

    test.for(["shared", "index"] as const)(
      "continues with the next batches, with %s names",
      async (names) => {
        const saved: number[] = [];

        const outcome = await retried(0, async (ctx, load) => {
          for (const batch of range(3)) {
            const loaded = await load([2 * batch, 2 * batch + 1]);
            await ctx.step(NAMES[names](batch), () => saved.push(batch));
            if (loaded.length < 2) throw new NonRetryableError("some loads failed");
          }
        });

        expect([outcome, saved]).toMatchObject([COMPLETED, [0, 1, 2]]);
      },
    );
  });

  test.for([
    ["parallel", "send-ID", COMPLETED],
    ["sequential", "send-ID", COMPLETED],
    ["parallel", "send", deadWith("--from-step 'load-b'")],
  ] as const)("covers every %s item that has failed before %s", async ([mode, name, outcome]) => {
    const { done, call } = service({ b: 1, d: 1 });
    const task = workflowTask(async (ctx, { io }) => {
      // The failures come last, and finish in the opposite order when they are retried.
      const delayOf = (id: string) => ({ b: done.length > 0 ? 90 : 50, d: 70 })[id] ?? 10;
      const load = (id: string) =>
        ctx
          .step(`load-${id}`, () => io(delayOf(id)).then(() => (call(id), [id])), {
            maxAttempts: 1,
          })
          .catch(() => []);
      const [ids, loaded] = [["a", "b", "c", "d", "e"], [] as string[]];
      if (mode === "parallel") loaded.push(...(await Promise.all(ids.map(load))).flat());
      else for (const id of ids) loaded.push(...(await load(id)));
      for (const id of loaded) await ctx.step(name.replace("ID", id), () => id);
      if (loaded.length < ids.length) throw new NonRetryableError("some are missing");
    });
    await task.finish();

    expect(await task.retry({ failed: true })).toMatchObject(outcome);
    expect(done.toSorted().join("")).toBe("abcde");
  });

  test("continues with the next batch if IDs have no digits", async () => {
    const { done, act } = service({ "load-a": 3 });
    const task = workflowTask(async (ctx) => {
      for (const batch of [
        ["a", "b"],
        ["c", "d"],
      ]) {
        const loads = batch.map((id) => act(ctx, `load-${id}`));
        await Promise.allSettled(loads);
        await act(ctx, "save");
        await Promise.all(loads);
      }
    });
    await task.finish();

    expect(await task.retry({ failed: true })).toMatchObject(COMPLETED);
    expect(done).toEqual(["load-b", "save", "load-a", "load-c", "load-d", "save"]);
  });

  test("finishes the failed branches, or stops if a limiter encloses single steps", async () => {
    for (const seed of range(Number(process.env["RUNS"] ?? 30))) {
      const random = new Prng(seed);
      const [stages, items] = [["load", "draft", "mail"], range(random.between(2, 8))];
      const failures = range(2).map(
        () => [`${random.pick(stages)}${random.pick(items)}`, 1] as const,
      );
      const { done, call } = service(Object.fromEntries(failures));
      const [around, size] = [random.pick(["step", "branch", "nothing"]), random.between(1, 3)];
      const settlesAll = random.chance(0.5);
      const submitsAfter = random.pick(["load", "draft", "", ""]);
      const task = workflowTask(async (ctx, { io }) => {
        const limit = limiter(size);
        const within = (part: string) => (part === around ? limit : limiter(1));
        const branch = async (id: number) => {
          for (const stage of stages) {
            const act = () => io(random.between(1, 99)).then(() => (call(`${stage}${id}`), id));
            const result = await within("step")(() => ctx.step(stage, act, { maxAttempts: 1 }));
            if (result !== id) await ctx.step("wrong", () => call("wrong"));
            if (stage === submitsAfter) await ctx.submit("audit", id, { key: String(id) });
          }
        };
        const branches = items.map((id) => within("branch")(() => branch(id)));
        if (settlesAll) await Promise.allSettled(branches);
        await Promise.all(branches).catch(async (error: unknown) => {
          await ctx.step("alert", () => io(150));
          throw error;
        });
        await ctx.sleep("day", 5_000);
      });

      await task.finish();
      for (const _ of range(3))
        if (task.outcome?.kind !== "result") await task.retry({ failed: true });

      const subject = `seed ${seed}: ${around} ${size} ${settlesAll} ${submitsAfter} ${failures.join()} ${done.join()}`;
      const hasStopped = around === "step" && task.outcome?.kind !== "result";
      const all = stages.flatMap((stage) => items.map((id) => `${stage}${id}`));
      expect
        .soft(task.outcome, subject)
        .toMatchObject(hasStopped ? deadWith("--from-step 'load") : COMPLETED);
      expect
        .soft(done.toSorted(), subject)
        .toEqual(all.filter((one) => !hasStopped || done.includes(one)).toSorted());
    }
  });

  test("gives each item of a loop its own results, or stops", { timeout: 600_000 }, async () => {
    for (const seed of [
      ...range(Number(process.env["RUNS"] ?? 30)),
      61,
      181,
      303,
      493,
      777,
      3560,
    ]) {
      const random = new Prng(seed);
      const body = () =>
        range(random.between(1, 3)).map(() => random.pick(["log", "load", "send"]));
      const [stages, items] = [body(), range(random.between(2, 5))];
      const secondLoop = random.chance(0.3) ? ["file"] : [];
      const failures = range(random.between(1, 3)).map(
        () => [`${random.pick(items)}.${random.pick(range(stages.length))}`, 1] as const,
      );
      const { done, call } = service(Object.fromEntries(failures));
      const warns = random.chance(0.3);
      const task = workflowTask(async (ctx) => {
        const results: boolean[] = [];
        const step = async (name: string, key: string) =>
          results.push(key === (await ctx.step(name, () => (call(key), key), { maxAttempts: 1 })));
        const finished: number[] = [];
        for (const id of items) {
          try {
            for (const [index, name] of stages.entries()) await step(name, `${id}.${index}`);
            finished.push(id);
          } catch {
            if (warns) await ctx.step("warn", () => id);
          }
        }
        for (const name of secondLoop) for (const id of finished) await step(name, `${id}.file`);
        if (finished.length < items.length) throw new NonRetryableError("some items failed");
        await ctx.sleep("day", 5_000);
        return results.every(Boolean);
      });

      await task.finish();
      for (const _ of range(3))
        if (task.outcome?.kind !== "result") await task.retry({ failed: true });

      const subject = `seed ${seed}: ${stages.join()} ${secondLoop.join()} n${items.length} ${warns} ${failures.join(" ")}`;
      const mayStop = new Set(stages).size < stages.length || secondLoop.length > 0;
      // A second retried step can run before the replay shows that the first has shifted its number.
      const mayRepeat = failures.length > 1 && new Set(stages).size < stages.length;
      if (!mayRepeat || task.outcome?.kind === "result")
        expect.soft(done, subject).toEqual([...new Set(done)]);
      expect
        .soft(task.outcome, subject)
        .toMatchObject(
          mayStop && task.outcome?.kind !== "result" ? deadWith("--from-step") : { json: "true" },
        );
    }
  });

  test.for(
    ["invoke", "fallback", "catch"].flatMap((form) => [2, 6].map((size) => [form, size] as const)),
  )("finishes branches with %s, %i at a time, of which one fails again", async ([form, size]) => {
    const [{ done, call }, broken] = [service(), new Set([1, 3, 4])];
    const task = workflowTask(async (ctx, { io }) => {
      const [limit, errors] = [limiter(size), [] as unknown[]];
      const step = (name: string, id: number, fails: boolean) =>
        ctx.step(name, async () => {
          await io(10 + ((id * 37) % 50));
          if (fails) throw new NonRetryableError(`${name} failed`);
          return id;
        });
      const load = (id: number) => {
        if (form === "invoke") return ctx.invoke("load", id, { key: String(id) });
        const backup = () => step("load", id, broken.has(id));
        return form === "fallback" ? step("cache", id, id > 0).catch(backup) : backup();
      };
      const branch = async (id: number) => {
        try {
          const loaded = Number(await load(id));
          await ctx.step("send", () => call(`${id}=${loaded}`));
        } catch (error) {
          errors.push(error);
          if (form === "catch" && (await step("note", id, false)) !== id) call("wrong note");
        }
      };
      await Promise.all(range(6).map((id) => limit(() => branch(id))));
      await ctx.step("report", () => call("report"));
      if (errors.length > 0) throw new AggregateError(errors);
    });
    task.isChildDead = (id) => broken.has(Number(id.at(-1)));

    await task.finish();
    for (const fixed of [[1, 4], [3]]) {
      for (const id of fixed) broken.delete(id);
      await task.retry({ failed: true });
    }

    expect(task.outcome).toMatchObject(COMPLETED);
    expect(done.toSorted()).toEqual([...range(6).map((id) => `${id}=${id}`), "report"]);
  });

  test("continues a pool of workers, of which one had failed", async () => {
    const { done, call } = service({ 4: 1 });
    const task = workflowTask(async (ctx, { io }) => {
      const ids = range(20).values();
      const work = async () => {
        for (const id of ids)
          await ctx.step("send", () => io(50 + id).then(() => call(`${id}`)), { maxAttempts: 1 });
      };
      await Promise.all([work(), work(), work()]).catch(async (error: unknown) => {
        await ctx.step("alert", () => io(150));
        throw error;
      });
    });
    await task.finish();

    expect(await task.retry({ failed: true })).toMatchObject(COMPLETED);
    expect(done.toSorted()).toEqual(range(20).map(String).toSorted());
  });

  test("keeps the fallbacks of a task that has died of something else", async () => {
    const { done, call, act } = service({ card1: 3, report: 3 });
    const task = workflowTask(async (ctx, { io }) => {
      for (const id of range(2)) await act(ctx, `card${id}`).catch(() => act(ctx, `invoice${id}`));
      await io(5).then(() => call("report"));
    });

    expect(await task.finish()).not.toHaveProperty("failedSteps");
    expect(await task.retry({ failed: true })).toMatchObject(COMPLETED);
    expect(done).toEqual(["card0", "invoice1", "report"]);
  });

  test.for([false, true])(
    "finishes the iterations that had failed (nested: %s)",
    async (isNested) => {
      const { done, call, act } = service({ load0: 6, load2: 3, send3: 3, load5: 3 });
      const loop = async (ctx: HandlerContext) => {
        const sent: number[] = [];
        for (const id of range(6)) {
          await ctx
            .step("load", () => call(`load${id}`))
            .then(() => ctx.step("send", () => (call(`send${id}`), id)))
            .then((result) => ctx.step("mark", () => result))
            .then(
              (result) => sent.push(result),
              () => undefined,
            );
        }
        if (sent.length === 6) return sent;
        await act(ctx, "alert");
        throw new NonRetryableError("some mails failed");
      };
      const task = workflowTask(async (ctx) => {
        const sent = await (isNested ? ctx.step("all", () => loop(ctx)) : loop(ctx));
        return ctx.sleep("day", 5_000).then(() => sent);
      });

      await task.finish();
      await task.retry({ failed: true });

      expect(await task.retry({ failed: true })).toMatchObject({ json: "[0,1,2,3,4,5]" });
      expect(done.filter((one) => one.startsWith("send"))).toHaveLength(6);
    },
  );

  test.for([
    ["all", Infinity],
    ["all", 3],
    ["allSettled", Infinity],
    ["allSettled", 3],
  ] as const)("sends each mail once after %s, %d at a time", async ([combinator, size]) => {
    const { done, act, call } = service({ card: 3, mail7: 3 });
    const task = workflowTask(async (ctx, { io }) => {
      await act(ctx, "card").catch(() => act(ctx, "invoice"));
      const limit = limiter(size);
      const send = (id: number) => io(200 + ((id * 137) % 300)).then(() => call(`mail${id}`));
      const sends = range(20).map((id) =>
        limit(() => ctx.step("send", () => send(id), { backoff: { delayMs: 1 } })),
      );
      try {
        const results = await (combinator === "all"
          ? Promise.all(sends)
          : Promise.allSettled(sends));
        if (results.some((one) => one?.status === "rejected")) throw new Error("some mails failed");
      } catch (error) {
        await ctx.step("alert", () => io(400));
        throw error;
      }
    });

    expect(await task.finish()).toMatchObject({ failedSteps: ["send#8"] });
    if (combinator === "all") expect(await task.retry()).toMatchObject(deadWith(" --failed"));
    expect(await task.retry({ failed: true })).toMatchObject(COMPLETED);
    expect(done.toSorted()).toEqual([
      "invoice",
      ...range(20)
        .map((id) => `mail${id}`)
        .toSorted(),
    ]);
    expect(task.notices).toEqual([]);
  });
});
