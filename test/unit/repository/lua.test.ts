// Tests the checks of the Lua files, and pins the constants that stored data depends on.
import { spawnSync } from "node:child_process";
import { expect, it } from "vitest";
import { expandSharedConstants, SCRIPT_TABLES } from "../../../src/queue/redis/script-constants.js";
import {
  conventionProblems,
  luacheckProblems,
  type LuaFiles,
  QUEUE_SCRIPTS,
  readLuaFiles,
} from "../../support/lua/lint.js";

const USE = "--- @uses one.lua: one\n";
const LIBRARY = "--- @defines one\nlocal one = tonumber(ARGV[1])";

function project(script: string, library = LIBRARY): LuaFiles {
  return new Map([
    [`${QUEUE_SCRIPTS}/main.lua`, `-- A script.\n${script}\n`],
    [`${QUEUE_SCRIPTS}/lib/one.lua`, `-- A library.\n${library}\n`],
  ]);
}

it("the Lua files follow the conventions", () => {
  const files = readLuaFiles();
  expect(files.size).toBeGreaterThan(50);
  expect(conventionProblems(files)).toEqual([]);
});

it.each([
  ["return transaction[4]", "bare position"],
  ["return transaction[TRANSACTION.ENDING][2]", "bare position"],
  ["return cmsgpack.unpack(outcome)[1]", "bare position"],
  ["return items[i + 3]", "bare position"],
  ["return unpack(change, 2)", "bare position"],
  ["return unpack(items, i, i + 6)", "bare position"],
  ["for i = 1, #items, 8 do end", "bare position"],
  ["transitions[95] = one", "bare position"],
  ["return KEY.TYPO", "does not define KEY.TYPO"],
  ["--- @uses one.lua: two", "one.lua does not define two"],
  ["--- @defines two", "no file uses two"],
  ["--- @unpacks DELETE_CHANGE\nlocal function f(cascades, ref) end", "kind, ref, cascades"],
  ["--- @unpacks ENTRY\nlocal _, index = unpack(one)", "index, at_ms"],
])("%j breaks a convention", (code, problem) => {
  expect(conventionProblems(project(USE + code))).toEqual([expect.stringContaining(problem)]);
});

it.for<[string, LuaFiles, RegExp]>([
  ["nothing in correct files", project(`${USE}return one`), /^$/],
  [
    "an undeclared use",
    project('--- @include "one.lua"\nreturn one'),
    /main.lua:3.*undefined.*one/,
  ],
  ["an unused declaration", project(`${USE}return 1`), /main.lua:2.*unused.*one/],
  [
    "a missing definition",
    project(`${USE}return one`, "--- @defines one"),
    /one.lua.*undefined.*one/,
  ],
  [
    "a use out of scope",
    project(`${USE}--- @enclose "one.lua"\nreturn one`),
    /assembled.*undefined.*one/,
  ],
])("luacheck reports %s", ([, files, problem], context) => {
  if (spawnSync("luacheck", ["--version"]).status !== 0) context.skip("luacheck is missing");
  expect(luacheckProblems(files).join("\n")).toMatch(problem);
});

it.each([
  ["entry[ENTRY.INDEX], ENTRY.LENGTH -- ENTRY.INDEX", "entry[1], 6 -- ENTRY.INDEX"],
  ["a[i + ASSIGN_ITEM.ID], a[i + ASSIGN_ITEM.ATTEMPT]", "a[i], a[i + 1]"],
  ['TASK_RESULT { ID = { ID = "}" }, STATUS = s[STATUS] }', '{ { ID = "}" }, s[1] }'],
])("%s is inlined", (source, expanded) => {
  expect(expandSharedConstants(source)).toBe(expanded);
});

it("an unknown or misplaced field fails when a script is assembled", () => {
  expect(() => expandSharedConstants("ENTRY.TERM")).toThrow("ENTRY has no member TERM");
  expect(() => expandSharedConstants("ENTRY { AT_MS = 1 }")).toThrow("expected INDEX, got AT_MS");
});

// One edit changes both languages, so the other tests would pass while older data became unreadable.
it("stored fields, stored codes and the limits that a replay depends on keep their values", async () => {
  const stored = `ATTEMPT SUSPENSION RELATIVES OPTION FAMILY KEY_HOLD TREE SUM OMISSION DEBOUNCE DATA_AGE RETENTION ROLLBACK ROLLBACK_PHASE
    LISTING PARK PARENTAGE STEP STEP_KIND USAGE TALLY VARIABLE VARIABLE_KIND RESPONSE SESSION SESSION_CALL
    REJECTION VERDICT TRANSACTION_RESULT REPORT EVENT_RECORD EVENT_RUN ENDED_ATTEMPTS DETAILS LIMIT`;
  const lines = stored
    .split(/\s+/)
    .map((name) => `${name} ${JSON.stringify(SCRIPT_TABLES[name])}\n`);
  await expect(lines.join("")).toMatchFileSnapshot("stored-layouts.txt");
});
