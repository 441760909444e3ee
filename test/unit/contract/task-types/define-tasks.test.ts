import { describe, expect, expectTypeOf, test } from "vitest";
import { z } from "zod";
import { checkValue } from "../../../../src/contract/task-types/standard-schema.js";
import {
  type DataOf,
  defineTasks,
  type HandledDataOf,
  type ResultOf,
  type ReturnedOf,
  task,
} from "../../../../src/contract/task-types/index.js";

const tasks = defineTasks({
  email: task<{ to: string }, { sent: boolean }>(),
  remind: task({
    data: z.object({ at: z.iso.datetime().transform((text) => new Date(text)) }),
    result: z.object({ count: z.number().default(0) }),
  }),
  anything: task(),
  dated: task<{ at: Date; extra: unknown; pair: [Date, 1] }, Date[]>(),
});
type Tasks = typeof tasks;

describe("the types of a task", () => {
  test("are the declared types", () => {
    expectTypeOf<DataOf<Tasks["email"]>>().toEqualTypeOf<{ to: string }>();
    expectTypeOf<HandledDataOf<Tasks["email"]>>().toEqualTypeOf<{ to: string }>();
    expectTypeOf<ReturnedOf<Tasks["email"]>>().toEqualTypeOf<{ sent: boolean }>();
    expectTypeOf<ResultOf<Tasks["email"]>>().toEqualTypeOf<{ sent: boolean }>();
  });

  test("are the schema's input for the sender and its output for the receiver", () => {
    expectTypeOf<DataOf<Tasks["remind"]>>().toEqualTypeOf<{ at: string }>();
    expectTypeOf<HandledDataOf<Tasks["remind"]>>().toEqualTypeOf<{ at: Date }>();
    expectTypeOf<ReturnedOf<Tasks["remind"]>>().toEqualTypeOf<{ count?: number | undefined }>();
    expectTypeOf<ResultOf<Tasks["remind"]>>().toEqualTypeOf<{ count: number }>();
  });

  test("have a string for the receiver where a Date was sent", () => {
    expectTypeOf<DataOf<Tasks["dated"]>["at"]>().toEqualTypeOf<Date>();
    expectTypeOf<HandledDataOf<Tasks["dated"]>>().toEqualTypeOf<{
      at: string;
      extra: unknown;
      pair: [string, 1];
    }>();
    expectTypeOf<ResultOf<Tasks["dated"]>>().toEqualTypeOf<string[]>();
  });

  test("are unknown if not declared", () => {
    expectTypeOf<DataOf<Tasks["anything"]>>().toBeUnknown();
    expectTypeOf<ResultOf<Tasks["anything"]>>().toBeUnknown();
  });
});

describe("a value checked against its schema", () => {
  const schema = z.object({ to: z.array(z.object({ address: z.email() })) });

  test("is returned as the schema's output", async () => {
    const input = { at: "2030-01-31T12:00:00Z" };

    const checked = await checkValue(tasks.remind.data ?? z.never(), input);

    expect(checked).toEqual({ kind: "value", value: { at: new Date(input.at) } });
  });

  test("is rejected with the first error's path and the number of other errors", async () => {
    const checked = await checkValue(schema, { to: [{ address: 1 }, { address: "nowhere" }] });

    expect(checked).toMatchObject({ kind: "fault", path: "to.0.address" });
    expect(checked).toHaveProperty("message", expect.stringContaining("(and 1 more)"));
  });
});
