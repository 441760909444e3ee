// A handler that branches on the data of a step's error takes the same branch in a replay, or fails.
import { describe, expect, test, vi } from "vitest";
import type { HandlerContext } from "../../../src/worker/attempts/handler.js";
import { restoreError, serializeError } from "../../../src/worker/attempts/steps/step-errors.js";
import { SimulatedTask } from "./simulated-task.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

class Unregistered extends Error {}

const declined = () =>
  Object.assign(new Error("declined", { cause: new Unregistered() }), {
    response: { data: { reason: "funds", tags: ["soft"] }, headers: { retry: "no" } },
    raw: new Response("", { statusText: "Declined" }),
    body: "x".repeat(2_000),
  });
type Declined = ReturnType<typeof declined>;
type Condition = (error: Declined) => unknown;

async function runBranchingHandler(
  isExpected: Condition,
  nextAction: "step" | "submit" | "return" = "step",
) {
  const done: string[] = [];
  const charge = vi.fn(() => Promise.reject(declined()));
  const act = (ctx: HandlerContext, name: string) =>
    nextAction === "submit" ? ctx.submit(name) : ctx.step(name, () => done.push(name));
  const task = new SimulatedTask(async (ctx) => {
    const error = await ctx.step("card", charge).catch((thrown: unknown) => thrown as Declined);
    if (isExpected(error)) await act(ctx, "invoice");
    else if (nextAction === "return") return;
    else await act(ctx, "cancel");
    await ctx.sleep("nap", 1_000);
  });
  const outcome = await task.finish();
  expect(charge).toHaveBeenCalledOnce();
  expect([...done, ...task.children.keys()].join()).toMatch(/^invoice( #1)?$/);
  return outcome;
}

test.for<[string, Condition]>([
  ["a nested property", ({ response }) => response.data.reason === "funds"],
  ["an array", ({ response }) => response.data.tags.includes("soft")],
  ["a property that was not stored but does not affect the branch", ({ body }) => body !== "other"],
])("a replay takes the same branch on %s", async ([, isExpected]) => {
  expect(await runBranchingHandler(isExpected)).toMatchObject({ kind: "result" });
});

describe.for(["step", "submit", "return"] as const)(
  "a replay fails before another %s",
  (nextAction) => {
    test.for<[string, Condition]>([
      ["a private property", ({ response }) => "headers" in response],
      ["a field of a private property", ({ response }) => response.headers.retry === "no"],
      ["a getter", ({ raw }) => raw.statusText === "Declined"],
      ["a long string", ({ body }) => typeof body === "string"],
      ["the class of a cause", ({ cause }) => cause instanceof Unregistered],
    ])("after a branch on %s", async ([, isExpected]) => {
      expect(await runBranchingHandler(isExpected, nextAction)).toHaveProperty(
        "failure.error.message",
        expect.stringMatching(/step "card".*(Read it inside the step|registerErrors)/),
      );
    });
  },
);

test("a response is stored even if it is not enumerable", () => {
  const error = Object.defineProperty(new Error("failed"), "response", {
    value: { statusCode: 404 },
  });

  expect(restoreError(serializeError(error)).error).toHaveProperty("response.statusCode", 404);
});

test("the stored data is limited in size and has no credentials", () => {
  const wide: Record<string, unknown> = { accessToken: "hidden" };
  for (let key = 0; key < 100; key += 1) wide[key] = { text: "x".repeat(1_000), wide };
  const response = { wide, request: { body: "hidden" }, status: 402 };

  const json = serializeError(Object.assign(new Error("failed"), { response }));

  expect(json.length).toBeLessThan(16_384);
  expect(json).not.toContain("hidden");
  expect(restoreError(json).error).toHaveProperty("response.status", 402);
});
