// Converts the records that each release has stored. test/e2e/compatibility/record-steps.mjs writes them.
import { readFileSync } from "node:fs";
import { describe, expect, test } from "vitest";
import { type CallState, Journal, keyNameOf } from "../../../src/contract/workflow/journal.js";
import { CallKind, CallStatus, Reversal } from "../../../src/gen/mesh/v1/workflow.js";
import {
  convertSteps,
  invokedChildIds,
} from "../../../src/queue/old-formats/steps/convert-steps.js";
import { pythonDigest, pythonRepr } from "../../../src/queue/old-formats/steps/python-digest.js";
import { KIND, needsValue, type OldRecord } from "../../../src/queue/old-formats/steps/records.js";

type Row = [
  kind: number,
  name: string,
  atMs: number,
  fence: number,
  durationMs?: number | null,
  value?: string,
];

const { RUN, SLEEP, WAIT, EVENT } = KIND;

const RECORDED = readFileSync(new URL("old-steps.jsonl", import.meta.url), "utf8")
  .trim()
  .split("\n")
  .map((line) => JSON.parse(line) as { format: number; type: string; name: string; rows: Row[] });

function recordsOf(rows: readonly Row[]): OldRecord[] {
  return rows.map(([kind, name, atMs, fence, durationMs, value]) => ({
    ...{ kind, name, sentName: name.replace(/#\d+$/, ""), atMs, fence, attempt: 1, value },
    durationMs: durationMs ?? undefined,
  }));
}

function convert(rows: readonly Row[], childType = "child", awaitsRetry = false) {
  const records = recordsOf(rows);
  const conversion = convertSteps(records, "T", {
    childTypes: new Map(invokedChildIds(records).map((id) => [id, childType])),
    awaitsRetry,
  });
  return { ...conversion, journal: new Journal(conversion.entries, conversion.salt) };
}

/** The finished calls in the order of their outcomes, and then the others. */
function summaryOf(rows: readonly Row[], childType?: string): string {
  const { journal, reason, salt, children } = convert(rows, childType);
  if (reason !== undefined) return `PROBLEM ${reason}`;
  const describeCall = (call: CallState): string =>
    [
      `${CallKind[call.kind].toLowerCase()} ${keyNameOf(call).replace(/[0-9A-Z]{26}/, "ID")}`,
      call.status !== CallStatus.COMPLETED &&
        (call.status ? CallStatus[call.status].toLowerCase() : "again"),
      call.reversal === Reversal.UNDO && "undoable",
      call.first.fact.isNested && "nested",
      call.isSeen && "seen",
      call.isUncertain && "uncertain",
      call.isUndone && "undone",
      call.status === CallStatus.OPEN && call.failedTries > 0 && `tries:${call.failedTries}`,
    ]
      .filter(Boolean)
      .join(" ");
  const calls = journal.calls.toSorted((a, b) => (a.order || 2 ** 24) - (b.order || 2 ** 24));
  const state = [
    journal.isRollingBack && "ROLLBACK",
    salt && "SALTED",
    children.replaced.size > 0 && "REPLACED",
  ];
  return [...state.filter(Boolean), ...calls.map(describeCall)].join(", ");
}

describe("the records of releases", () => {
  test("convert to the state that their next run would find", async () => {
    const lines = RECORDED.map(
      ({ format, type, name, rows }) =>
        `${name} ${type} ${format}: ${summaryOf(rows, type.replace("history", "child"))}\n`,
    );
    await expect(lines.sort().join("")).toMatchFileSnapshot("old-steps.txt");
  });

  test("convert to the same entries after further events have arrived", () => {
    for (const { rows } of RECORDED) {
      const received = new Set(rows.filter(([kind]) => kind === EVENT).map(([, name]) => name));
      const atMs = Math.max(0, ...rows.map((row) => row[2]));
      const waits = rows
        .filter(([kind, name]) => kind === WAIT && !received.has(name))
        .map(([, name]) => name);
      const events = [...waits, "other"].map((name): Row => [EVENT, name, atMs, 0, null, "1"]);
      expect(convert([...rows, ...events]).entries).toEqual(convert(rows).entries);
    }
  });

  test("keep the results of steps, which may be references", () => {
    for (const { rows } of RECORDED) {
      const referenced = rows.map((row, at): Row =>
        needsValue({ kind: row[0], name: row[1] })
          ? row
          : [row[0], row[1], row[2], row[3], row[4], `@${at}`],
      );
      const results = referenced
        .filter(([kind, name]) => kind === RUN && !needsValue({ kind, name }))
        .map((row) => row[5]);
      const values = convert(referenced).entries.map(({ value }) => value);
      expect(values.filter((value) => value.startsWith("@")).sort()).toEqual(results.sort());
      expect(summaryOf(referenced)).toBe(summaryOf(rows));
    }
  });
});

/** Each line is a step or a marker, with its value after " = ". A third of a second passes between two. */
function steps(
  ...lines: (string | [kind: number, name: string, durationMs?: number, value?: string])[]
): Row[] {
  return lines.map((line, at): Row => {
    if (typeof line !== "string")
      return [
        line[0],
        line[1].replace(/^!/, "taskmesh:"),
        at * 300,
        line[0] === EVENT ? 0 : 1,
        line[2],
        line[3],
      ];
    const [name = "", value] = line.split(" = ");
    return [RUN, name.replace(/^!/, "taskmesh:"), at * 300, 1, 0, value];
  });
}

const ERROR = '{"name":"Error","message":"no"}';
const ANNOUNCED = ["!workflow", '!undoable:1:1:charge = "charge"'];
const HANDLED = ["!workflow", `!failed:1:load = ${ERROR}`, "!final:1:load", "!handled:1:load"];
const [CHILD, NEXT_CHILD] = ["A".repeat(26), "B".repeat(26)];

describe("a conversion", () => {
  test.each([
    ["TypeScript", '{"hasReturned":true,"result":{"id":7}}'],
    ["Python", String.raw`{"result":"{\"id\":7}"}`],
  ])("gives a rollback the result that %s sent after a cancellation", (_, late) => {
    const { journal } = convert(
      steps(...ANNOUNCED, "!rollback:2", [EVENT, "!late:1:1:charge", undefined, late]),
    );
    expect(journal.find(CallKind.STEP, "charge")).toMatchObject({
      status: CallStatus.COMPLETED,
      end: { value: '{"id":7}' },
    });
  });

  test("shows a rolled-back task as such until it is retried", () => {
    const rows = steps(
      ...ANNOUNCED,
      "charge",
      "!rollback:2",
      "undo:charge",
      "!undone:1:charge",
      "!rolled-back:3",
    );
    const { journal } = convert(rows, "", true);
    expect(journal.calls).toMatchObject([
      { name: "charge", isUndone: true },
      { kind: CallKind.UNDO },
    ]);
    expect(journal.history).toHaveLength(1);
  });

  test("requires only the children that a replay submits again", () => {
    const submitted = (number: number, step: string | null, hasKey: boolean, id: string): string =>
      `!submitted:1:${number} = ${JSON.stringify([["mail", step, hasKey, 0], [[id, "", true]]])}`;
    const { children } = convert(
      steps(
        "!workflow",
        submitted(1, "batch", false, "inside"),
        "batch",
        submitted(2, null, false, "top"),
        submitted(3, null, true, "keyed"),
      ),
    );
    const ids = ["inside", "top", "keyed"];
    expect(ids.filter((id) => children.isClaimable(id))).toEqual(["top", "keyed"]);
    expect(ids.filter((id) => children.isRequired({ id, type: "mail" }))).toEqual(["top"]);
  });

  test("keeps the end of a backoff", () => {
    const rows = steps("!workflow", `!failed:1:load = ${ERROR}`, [SLEEP, "!backoff:1:load", 5_000]);
    expect(convert(rows).journal.calls).toMatchObject([
      { name: "load", failedTries: 1, wakeAtMs: 5_600 },
    ]);
  });

  test.each([
    [
      "leaves a reported step unfinished",
      steps(...ANNOUNCED, "!rollback:2", "!reported:1:1:charge"),
      "ROLLBACK, step charge open undoable",
    ],
    [
      "takes a retry after that report as its reversal",
      steps(...ANNOUNCED, "!rollback:2", "!reported:1:1:charge", "!continued:3"),
      "ROLLBACK, step charge again undoable undone",
    ],
    [
      "gives a reversed step a new key",
      steps(
        ...ANNOUNCED,
        "!rollback:2",
        "!reported:1:1:charge",
        "!continued:3",
        "!undone:0:charge",
        "!rolled-back:4",
      ),
      "step charge~2 again undoable",
    ],
    [
      "does not know the effect of a try that timed out",
      steps(
        ...ANNOUNCED,
        '!failed:1:charge = {"name":"StepTimeoutError"}',
        "!final:1:charge",
        "!ended:1:charge",
        "!rollback:2",
      ),
      "ROLLBACK, step charge failed undoable uncertain",
    ],
    [
      "forgets an announcement and an undo whose result a retry has discarded",
      steps(...ANNOUNCED, "!undone:1:charge", "!retried:5:3"),
      "SALTED",
    ],
    [
      "counts an undo whose rollback a retry from a later step has abandoned",
      steps(...ANNOUNCED, "charge", "!undone:1:charge", "!retried:5:4"),
      "SALTED, step charge~2 again undoable",
    ],
    [
      "keeps a handled error after a plain retry",
      steps(...HANDLED, "refund", "!ended:1:load"),
      "step load failed seen, step refund",
    ],
    [
      "keeps the new result of a handled step that has been retried",
      steps(...HANDLED, "log", "!ended:1:load", "!rerun:2", "load"),
      "step log, step load",
    ],
    [
      "lets a plain handler's step run again if its error failed the attempt",
      steps(
        `!failed:1:load = ${ERROR}`,
        "!rethrown:1:load",
        `!failed:2:load = ${ERROR}`,
        "!rethrown:2:load",
      ),
      "step load again",
    ],
    [
      "keeps a timeout that a worker has decided",
      steps([WAIT, "reply", 1_000], [EVENT, "reply"], "!order:0 = true"),
      "event reply timed_out",
    ],
    ["ignores the markers of a Celery task", steps("!start:1", "!final:1"), ""],
    [
      "forgets a problem after a retry from the first step",
      steps("!races:1 = []", "!retried:2:2", "load"),
      "SALTED, step load",
    ],
  ])("%s", (_, rows, summary) => {
    expect(summaryOf(rows)).toBe(summary);
  });

  test.each([
    ['the unknown marker "taskmesh:future:1"', steps("load", "!future:1")],
    ["cannot be read", steps("load", "!patched:1 = hidden")],
    ["outside steps may have won a race", steps("load", "!races:1 = []")],
    ["share step names", steps("load", '!causes:1 = [["a",{"shared":"","io":true}]]')],
    ['discarded the error of step "load"', steps(...HANDLED, "send", "!ended:1:load", "!rerun:2")],
    [
      'discarded the error of step "load"',
      steps(...HANDLED, "load#2", "send", "!ended:1:load", "!rerun:2", "load"),
    ],
    [
      "whether the handler caught",
      steps(`!failed:1:load = ${ERROR}`, "log", "!unclear:1:load = []"),
    ],
    ["has nested steps", steps('!nested:1:0 = "outer"', "inner")],
    ["only a digest of the name", steps("log", `!failed:1:${"a".repeat(64)} = ${ERROR}`)],
    [
      "may have compensated",
      steps("load", '!detour:1 = {"effects":[{"name":"refund"}],"hasThrown":true}'),
    ],
    [
      "taken over an earlier one",
      steps("!workflow", [WAIT, "reply"], [SLEEP, "!timeout:reply", 10]),
    ],
    [
      "which has a key",
      steps(
        "!workflow",
        `!submitted:1 = {"entries":[{"slot":"s","id":"${CHILD}"}]}`,
        `child:book:${CHILD}`,
        "!rollback:2",
        `!undone:1:child:book:${CHILD}`,
        "!rolled-back:3",
        `!submitted:2 = {"entries":[{"slot":"s","id":"${NEXT_CHILD}"}]}`,
      ),
    ],
  ])("reports a problem, and still lists the steps: %s", (reason, rows) => {
    const { problem, entries } = convert(rows);
    expect(problem).toContain(reason);
    expect(problem).toContain("taskmesh retry T --from-step");
    expect(entries.length).toBeGreaterThan(0);
  });
});

test.each([
  ["load", "398069059ac2"],
  ["it's", "13a56b1598f6"],
  ["'both\" \\", "ab46b4bd6890"],
  ["\u00e9\u00a0\u200b\ud83d\ude00\udb40\udc01", "69203e04c3b4"],
  ["x".repeat(62), "bdacc665384d"],
  ["x".repeat(63), "3229bcf8ad96"],
])("digests the name %j as Python does", (name, digest) => {
  expect(pythonDigest(pythonRepr(name))).toBe(digest);
});
