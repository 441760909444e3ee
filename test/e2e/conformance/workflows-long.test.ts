// What workflows.test.ts only samples: both kinds of handler, a fault at every request, and many generated orders.
import { describe, expect, test } from "vitest";
import { fillRedis } from "../../support/full-redis.js";
import { waitFor } from "../../support/wait-for.js";
import type { HandlerKind, Sdk } from "./workflows/case.js";
import { CASES, FAULTY_PATTERNS } from "./workflows/cases/index.js";
import { canRun, checkCase } from "./workflows/check-case.js";
import { type CaseTest, SDKS, Suite } from "./workflows/suite.js";

const suite = new Suite();

function casesFor(sdk: Sdk, kind: HandlerKind): CaseTest[] {
  return [...CASES, ...FAULTY_PATTERNS]
    .filter(([, spec]) => canRun(sdk, kind, spec))
    .map(([name, spec]) => [name, kind, spec]);
}

describe.for(SDKS)("%s", (sdk) => {
  describe.for(["workflow", "plain"] as const)("%s", (kind) => {
    suite.describeCases(sdk, casesFor(sdk, kind));
  });
  suite.testOrders(sdk, 1_000, 100);
});

describe("python-async on asyncio's default loop", () => {
  // Steps run on that loop, where the worker cannot see what they await.
  const cases = casesFor("python-async", "workflow").filter(
    ([name]) => name !== "turns: an inner step cannot be repeated after another await",
  );
  suite.describeCases("python-async", cases, ["--default-loop"]);
});

// A full Redis rejects the events and retries of a script. These cases start together, so none may depend on time.
test.for(SDKS)(
  "%s: cases without a script have the same outcomes on a full Redis",
  async (sdk, context) => {
    const { mesh } = suite;
    const target = await suite.deploy(context, sdk);
    context.onTestFinished(() => target.deployment.close());
    const cases = CASES.filter(
      ([, spec]) =>
        !spec.script &&
        !/"(?:deadline|timeout)Ms"|"clock"/.test(JSON.stringify(spec)) &&
        canRun(sdk, "workflow", spec),
    );
    await target.client.queues.pause("default");
    const { pending } = await mesh.http.counts();
    const checks = cases.map(([name, spec]) =>
      checkCase(target, "workflow", spec).then(
        () => [],
        (error: unknown) => [`${name}: ${String(error)}`],
      ),
    );
    await waitFor(
      "the cases are submitted",
      async () => (await mesh.http.counts()).pending >= pending + cases.length,
    );

    context.onTestFinished(await fillRedis(mesh));
    await target.client.queues.resume("default");

    expect((await Promise.all(checks)).flat()).toEqual([]);
  },
);
