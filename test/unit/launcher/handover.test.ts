// Tests that a primary is handed over only if Sentinel would choose a replica that is in sync.
import { expect, test } from "vitest";
import { wouldPromote } from "../../../src/launcher/redis/handover.js";

const SYNCED = { host: "synced", port: 1, downForMs: 0, isUp: true, priority: 100, offset: 50 };

test.each([
  ["is behind", { offset: 49 }, true],
  ["is down", { isUp: false }, true],
  ["is stopping", { priority: 0 }, true],
  ["was level when Sentinel last read it", {}, false],
  ["ran ahead as a former primary", { offset: 51 }, false],
  ["has a better priority", { priority: 1, offset: 0 }, false],
])("if a replica that is not in sync %s", (_, other, expected) => {
  expect(wouldPromote(["synced"], [SYNCED, { ...SYNCED, host: "other", ...other }])).toBe(expected);
});

test("a primary is not handed to its only replica while that one copies", () => {
  expect(wouldPromote([], [SYNCED])).toBe(false);
});
