// Runs the workflow cases and some generated orders in each interpreter. See docs/internals/testing.md.
import { describe, expect, test } from "vitest";
import { PYTHON_SDKS, type Sdk } from "./workflows/case.js";
import { CASES } from "./workflows/cases/index.js";
import { canRun } from "./workflows/check-case.js";
import { harmless, type Program, step, undoable } from "./workflows/program.js";
import { checkOrder } from "./workflows/sagas/check-order.js";
import { generateOrder } from "./workflows/sagas/orders.js";
import { type CaseTest, SDKS, Suite } from "./workflows/suite.js";

const suite = new Suite();

/**
 * Every case runs in each SDK. The kinds of handler alternate, and so do the two Python interpreters, except for the
 * hazards. workflows-long.test.ts has every combination.
 */
function sampleFor(sdk: Sdk): CaseTest[] {
  return CASES.flatMap(([name, spec], index): CaseTest[] => {
    const kind = rotated(["workflow", "plain"] as const, index).find((one) =>
      canRun(sdk, one, spec),
    );
    if (kind === undefined) return [];
    const python = rotated(PYTHON_SDKS, index >> 1).find((one) => canRun(one, kind, spec));
    const isSampled = sdk === "typescript" || sdk === python || name.startsWith("hazards");
    return isSampled ? [[`${name} (${kind})`, kind, spec]] : [];
  });
}

function rotated<T>(pair: readonly T[], turns: number): readonly T[] {
  return turns % 2 === 0 ? pair : pair.toReversed();
}

describe.for(SDKS)("%s", { concurrent: true }, (sdk) => {
  suite.describeCases(sdk, sampleFor(sdk));
  suite.testOrders(sdk, 1, sdk === "typescript" ? 21 : 12);
});

test("the judge of orders finds what no engine can prevent", async (context) => {
  const target = await suite.deploy(context, "typescript");
  context.onTestFinished(() => target.deployment.close());
  const violationsOf = async (charge: Program, ship: Program = undoable("ship")) => {
    const faults = { charge: ["lose"], ship: ["decline"] } as const;
    const order = { ...generateOrder(1, "typescript"), main: [charge, ship], faults };
    const honest = { disturbances: {}, trade: ["charge", "ship"], notices: [], allowedStops: [] };
    return (await checkOrder(target, { ...order, ...honest })).violations.join();
  };
  const withoutKey = { op: "call", action: "charge", omitsKey: true } as const;

  expect(await violationsOf(undoable("charge"))).toBe("");
  expect(await violationsOf(step("charge", { does: withoutKey }))).toMatch(
    /charge has taken effect twice/,
  );
  expect(await violationsOf(harmless("charge"))).toBe("it is dead with charge");
  expect(await violationsOf(undoable("charge"), [])).toBe("it is completed with charge");
  expect(await violationsOf(undoable("charge"), [step("pack"), undoable("ship")])).toMatch(
    /keeps the rules, but was stopped/,
  );
});
