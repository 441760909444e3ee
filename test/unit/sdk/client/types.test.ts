// Tests the compile-time checks that an application gets from its declared task types.
import { describe, expect, expectTypeOf, test } from "vitest";
import { z } from "zod";
import {
  type Client,
  type connect,
  defineTasks,
  task,
  type Task,
  type TaskHandle,
} from "../../../../src/sdk/client/index.js";
import {
  type ContextOf,
  createWorker,
  fakeContext,
  type Handler,
  type HandlerContext,
  type HandlersOf,
  runHandler,
} from "../../../../src/sdk/worker/index.js";

const tasks = defineTasks({
  email: task<{ to: string }, { sent: boolean }>(),
  remind: task({ data: z.object({ at: z.coerce.date<string>() }) }),
});
type TypedClient = Client<typeof tasks>;
declare const client: TypedClient;

test("task type names are available at run time", () => {
  expect(Object.keys(tasks)).toEqual(["email", "remind"]);
});

describe("a client with task types", () => {
  test("checks names and data, and infers results", () => {
    const submit = () => client.submit("email", { to: "a@b.c" });
    const resultById = () => client.handle("email", "01M8CAF30E4WZZGW7WTYK8212A").result();

    expectTypeOf(submit).returns.resolves.toEqualTypeOf<TaskHandle<{ sent: boolean }>>();
    expectTypeOf(resultById).returns.resolves.toEqualTypeOf<{ sent: boolean }>();
    expectTypeOf<Parameters<TypedClient["submit"]>[0]>().toEqualTypeOf<"email" | "remind">();
    expectTypeOf<Parameters<typeof client.submit<"email">>[1]>().toEqualTypeOf<{ to: string }>();
    expectTypeOf<Parameters<typeof client.submit<"remind">>[1]>().toEqualTypeOf<{ at: string }>();
  });

  test("checks the data of each task in submitMany", () => {
    type Item = Parameters<TypedClient["submitMany"]>[0][number];

    expectTypeOf<{ type: "email"; data: { to: string } }>().toExtend<Item>();
    expectTypeOf<{ type: "email"; data: { at: string } }>().not.toExtend<Item>();
    expectTypeOf<{ type: "emial"; data: { to: string } }>().not.toExtend<Item>();
  });

  test("checks the task of a schedule", () => {
    type Scheduled = Parameters<TypedClient["schedules"]["put"]>[1]["task"];

    expectTypeOf<{ type: "remind"; data: { at: string } }>().toExtend<Scheduled>();
    expectTypeOf<{ type: "remind"; data: { to: string } }>().not.toExtend<Scheduled>();
  });
});

test("a client without task types accepts any type and data", () => {
  type UntypedClient = Awaited<ReturnType<typeof connect>>;

  expectTypeOf<Parameters<UntypedClient["submit"]>[0]>().toEqualTypeOf<string>();
  expectTypeOf<Parameters<UntypedClient["submit"]>[1]>().toBeUnknown();
  expectTypeOf<Awaited<ReturnType<UntypedClient["get"]>>>().toEqualTypeOf<Task>();
});

describe("ctx.submit with task types", () => {
  test("rejects misspelled names and wrong data", () => {
    createWorker({
      nodes: "127.0.0.1:1",
      tasks,
      handlers: {
        remind: async (_, ctx) => {
          expectTypeOf(ctx).toEqualTypeOf<ContextOf<typeof tasks>>();
          await ctx.submit("email", { to: "a@b.c" });
          type Accepted<Name extends string> = Parameters<typeof ctx.submit<Name, { nonsense: 1 }>>;
          expectTypeOf<Accepted<"emial">[0]>().toEqualTypeOf<"email">();
          expectTypeOf<Accepted<"emil">[0]>().toEqualTypeOf<"email">();
          expectTypeOf<Accepted<"emmail">[0]>().toEqualTypeOf<"email">();
          expectTypeOf<Accepted<"email">[1]>().toEqualTypeOf<{ to: string } | undefined>();
        },
      },
    });
  });

  test("accepts other workers' types, computed names and untyped code", async () => {
    const email: Handler<{ to: string }, { sent: boolean }> = () => ({ sent: true });
    const helper = (ctx: HandlerContext) => ctx.submit("anything");
    const handlers = {
      email,
      remind: async ({ type, data }, ctx) => {
        await ctx.submit("process", 1);
        await ctx.submit("email2");
        await ctx.submit(type, data);
        await ctx.submit(`report-${type}`, data);
        await ctx.submit("email", data as unknown);
        await helper(ctx);
      },
    } satisfies HandlersOf<typeof tasks>;
    const context = fakeContext();

    await runHandler(handlers.remind, { at: new Date(0) }, context);

    expect(context.submitted).toHaveLength(6);
  });
});
