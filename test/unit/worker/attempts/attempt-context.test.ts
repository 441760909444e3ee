// Tests that a handler's context can be spread, proxied and inherited from, and is cheap to create.
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { describe, expect, test } from "vitest";
import { AttemptContext } from "../../../../src/worker/attempts/attempt-context.js";
import type { HandlerContext } from "../../../../src/worker/attempts/handler.js";
import { ABORTED_RESPONSE } from "../../../../src/worker/attempts/mesh-requests.js";
import { StopOrder } from "../../../../src/worker/attempts/stop-order.js";
import { assignmentOf } from "../../../support/worker/support.js";

describe("the context of a handler", () => {
  test.each<readonly [string, (context: HandlerContext) => HandlerContext]>([
    ["directly", (context) => context],
    ["after it is spread into another object", (context) => ({ ...context })],
    ["through inheritance", (context) => Object.create(context) as HandlerContext],
    ["through a proxy", (context) => new Proxy(context, {})],
  ])("exposes its signal %s", (_, wrap) => {
    const order = new StopOrder();
    const { signal } = wrap(contextOf(order));

    order.request("cancelled");

    expect(signal.reason).toMatchObject({ reason: "cancelled" });
  });

  test("has fast properties in V8, because objects with their own accessors are retained far longer", () => {
    setFlagsFromString("--allow-natives-syntax");
    const isFast = runInNewContext("(context) => %HasFastProperties(context)") as (
      context: HandlerContext,
    ) => boolean;
    const areFast = [contextOf(new StopOrder()), contextOf(new StopOrder())].map((one) =>
      isFast(one),
    );
    setFlagsFromString("--no-allow-natives-syntax");

    expect(areFast).toEqual([true, true]);
  });
});

function contextOf(order: StopOrder): HandlerContext {
  const listener = {
    progress: () => undefined,
    line: () => undefined,
    sendRequest: () => Promise.resolve(ABORTED_RESPONSE),
  };
  const assignment = assignmentOf("test");
  return new AttemptContext({ assignment, stopOrder: order, listener, nowMs: Date.now }).context;
}
