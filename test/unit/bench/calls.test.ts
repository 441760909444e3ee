import { describe, expect, test } from "vitest";
import * as bullmq from "../../../bench/calls/bullmq-cases.mjs";
import * as cli from "../../../bench/calls/cli-cases.mjs";
import * as http from "../../../bench/calls/http-cases.mjs";
import {
  BULLMQ_REQUIREMENTS,
  type Figures,
  SUBMISSION,
  verdictsOf,
} from "../../../bench/calls/requirements.js";
import * as typescript from "../../../bench/calls/typescript-cases.mjs";
import { program } from "../../../src/cli/main.js";
import { OPERATIONS } from "../../../src/contract/operations.js";
import { Client } from "../../../src/sdk/client/client.js";
import { Keys, Limits } from "../../../src/sdk/client/limits.js";
import { Queues } from "../../../src/sdk/client/queues.js";
import { Schedules } from "../../../src/sdk/client/schedules.js";
import { TaskHandle } from "../../../src/sdk/client/task-handle.js";

const CLASSES = {
  client: Client,
  handle: TaskHandle,
  queues: Queues,
  keys: Keys,
  limits: Limits,
  schedules: Schedules,
};
const methods = Object.entries(CLASSES).flatMap(([owner, { prototype }]) =>
  Object.getOwnPropertyNames(prototype)
    .filter((name) => name !== "constructor")
    .map((name) => `${owner}.${name}`),
);
const routes = Object.values(OPERATIONS).flatMap((row) => ("route" in row ? [row.route] : []));
const commands = program().commands.map((command) => command.name());

describe("the cases", () => {
  test.each([
    ["method of the TypeScript client", methods, typescript],
    ["HTTP route", routes, http],
    ["CLI command", commands, cli],
  ])("every %s has a case, or a reason to have none", (_, calls, { SIZED, UNSIZED, UNTIMED }) => {
    // A comma starts the name of a variant.
    const timed = Object.keys({ ...SIZED, ...UNSIZED }).map((name) => name.split(",")[0]);

    expect(calls.filter((call) => !timed.includes(call)).toSorted()).toEqual(
      Object.keys(UNTIMED).toSorted(),
    );
    expect(timed).toContain(SUBMISSION);
  });

  test("every requirement names cases that exist", () => {
    const named = Object.entries(BULLMQ_REQUIREMENTS).flatMap(([name, requirement]) =>
      requirement.kind === "like" ? [name, requirement.other] : [name],
    );

    expect(named.filter((name) => !(name in bullmq.SIZED || name in bullmq.UNSIZED))).toEqual([]);
  });
});

describe("the verdicts", () => {
  const figures: Figures = { toRedis: 13, toSubmission: 4, toOther: NaN, entries: 1 };
  const bulk = BULLMQ_REQUIREMENTS["Queue.drain"];

  test("a call may be over 12 times slower than on Redis only if it takes at most three submissions", () => {
    expect(verdictsOf(figures, "small", undefined)).toEqual([{ text: "ratio ≤ 12", isMet: false }]);
    expect(verdictsOf({ ...figures, toSubmission: 3 }, "small", undefined)).toEqual([]);
    expect(verdictsOf({ ...figures, toRedis: 12 }, "small", undefined)).toEqual([]);
    expect(verdictsOf({ ...figures, toRedis: NaN }, "small", undefined)).toEqual([]);
  });

  test("a bulk call has its stricter requirement only on the large queue", () => {
    expect(verdictsOf(figures, "large", bulk)).toEqual([{ text: "ratio ≤ 5", isMet: false }]);
    expect(verdictsOf(figures, "small", bulk)).toEqual([{ text: "ratio ≤ 12", isMet: false }]);
  });
});
