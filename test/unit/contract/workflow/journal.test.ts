// Tests the state that a journal derives from its facts, against the rules of docs/reference/workflows.md.
import { describe, expect, test } from "vitest";
import { type Entry, factOf, Journal } from "../../../../src/contract/workflow/journal.js";
import { childRulesOf } from "../../../../src/contract/workflow/known-children.js";
import { replayStateOf } from "../../../../src/contract/workflow/replay-state.js";
import { planRollback } from "../../../../src/contract/workflow/rollback-plan.js";
import {
  type Call,
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  Reversal,
} from "../../../../src/gen/mesh/v1/workflow.js";

const {
  STARTED,
  COMPLETED,
  TRY_FAILED,
  FAILED,
  SEEN,
  DECLARED,
  STOPPED,
  RESOLVED_DONE,
  RESOLVED_NOT_DONE,
} = FactType;
const { UNDO, NONE, FINAL } = Reversal;
const CHILD = "01HZZZZZZZ0000000000000000";

type Written = Partial<Fact> & Pick<Fact, "type"> & { readonly value?: string };

const step = (
  type: FactType,
  name: string,
  reversal = Reversal.UNSPECIFIED,
  more: Partial<Written> = {},
): Written => ({
  ...{ type, kind: CallKind.STEP, name, reversal },
  ...more,
});
const undo = (type: FactType, name: string): Written => ({ type, kind: CallKind.UNDO, name });
const invoke = (type: FactType, more: Partial<Written> = {}): Written =>
  step(type, "child", UNDO, {
    kind: CallKind.INVOKE,
    childId: type === STARTED ? CHILD : "",
    ...more,
  });
const nested = (type: FactType, name: string): Written =>
  step(type, name, undefined, { scope: name.replace(/[^/]+$/, ""), isNested: true });
const retry = (name = ""): Written => ({ type: FactType.RETRIED, name });
const ROLLBACK: Written = { type: FactType.ROLLBACK_STARTED };
const ROLLED_BACK: Written = { type: FactType.ROLLBACK_FINISHED };
const CHARGED = step(COMPLETED, "charge", UNDO, { key: "k1", value: "1" });

/** The nth fact has the fence n, and the time n seconds. */
function entriesOf(facts: readonly Written[]): Entry[] {
  return facts.map(({ value = "", ...fact }, at) => ({
    fact: factOf(fact),
    value,
    fence: at + 1,
    attempt: 1,
    atMs: (at + 1) * 1_000,
  }));
}

const journalOf = (...facts: Written[]): Journal => new Journal(entriesOf(facts));

function callsOf(...facts: Written[]): Record<string, Call> {
  const { calls } = replayStateOf(journalOf(...facts), [], "T");
  return Object.fromEntries(
    calls.map((call) => [call.kind === CallKind.UNDO ? `undo:${call.name}` : call.name, call]),
  );
}

/** What the rollback does next, in words. */
function planOf(...facts: Written[]): string {
  const { unfinished, undos, stop, isFinal } = planRollback(journalOf(...facts), "T");
  if (unfinished.length > 0) return `finish ${unfinished.map(({ name }) => name).join()}`;
  if (stop !== undefined) return `stop at ${CallKind[stop.kind]} ${stop.name}`;
  return isFinal && undos.length === 0 ? "final" : `undo ${undos.map(({ name }) => name).join()}`;
}

test("facts apply by fence and sequence, in whatever order they were stored", () => {
  const entries = entriesOf([step(STARTED, "a", UNDO), step(COMPLETED, "a", UNDO)]).map(
    (entry, at) => ({
      ...entry,
      fence: 1,
      fact: { ...entry.fact, sequence: at + 1 },
    }),
  );
  expect(new Journal(entries.toReversed()).calls).toMatchObject([{ status: CallStatus.COMPLETED }]);
});

test("an event is offered until a wait consumes it", () => {
  const events = ["go", "go#2"].map((slot) => ({ slot, name: "go", value: `"${slot}"`, atMs: 1 }));
  const journal = journalOf({ type: COMPLETED, kind: CallKind.EVENT, name: "go", slot: "go" });
  expect(replayStateOf(journal, events, "T")).toMatchObject({
    calls: [{ value: '"go"' }],
    events: [{ slot: "go#2" }],
  });
});

describe("a rollback", () => {
  const timedOut = { isUncertain: true };
  const shipped = step(COMPLETED, "ship");
  test.each<[string, Written[], string]>([
    [
      "undoes in the reverse order of completion",
      [step(STARTED, "a", UNDO), CHARGED, step(COMPLETED, "a", UNDO)],
      "undo a,charge",
    ],
    ["passes a step from before the first undo", [step(COMPLETED, "load"), CHARGED], "undo charge"],
    ["passes a step that needs no undo", [CHARGED, step(STARTED, "mail", NONE)], "undo charge"],
    [
      "undoes only the items whose final step has not run, in the list that has it",
      [
        CHARGED,
        ...["held", "sent"].map((name) => ({ type: STARTED, kind: CallKind.EACH, name })),
        ...["held/1/", "sent/1/", "sent/10/"].map((scope) =>
          step(COMPLETED, `${scope}pay`, UNDO, { scope }),
        ),
        step(COMPLETED, "sent/1/ship", FINAL, { scope: "sent/1/" }),
      ],
      "undo sent/10/pay",
    ],
    ["passes a certain failure", [CHARGED, step(FAILED, "ship")], "undo charge"],
    ["first finishes an interrupted step", [step(STARTED, "charge", UNDO)], "finish charge"],
    ["first finishes an invocation", [invoke(STARTED, { reversal: NONE })], "finish child"],
    ["stops at a step that declares nothing", [CHARGED, shipped], "stop at STEP ship"],
    [
      "passes that step once a deploy declares it",
      [CHARGED, shipped, step(DECLARED, "ship", NONE)],
      "undo charge",
    ],
    [
      "stops at a timeout",
      [step(TRY_FAILED, "a", UNDO, timedOut), step(FAILED, "a", UNDO)],
      "stop at STEP a",
    ],
    [
      "stops if an interrupted try precedes a failure",
      [step(STARTED, "a", UNDO), step(STARTED, "a", UNDO), step(FAILED, "a", UNDO)],
      "stop at STEP a",
    ],
    [
      "trusts a definite error after a timeout",
      [step(TRY_FAILED, "a", UNDO, timedOut), step(FAILED, "a", UNDO, { isDefinite: true })],
      "undo ",
    ],
    ["undoes nothing after a final step", [CHARGED, step(COMPLETED, "ship", FINAL)], "final"],
    [
      "stops at a final step that has failed",
      [CHARGED, step(FAILED, "ship", FINAL)],
      "stop at STEP ship",
    ],
    [
      "finishes a final step that a retry has reopened",
      [CHARGED, step(STARTED, "ship", FINAL), step(FAILED, "ship", FINAL), retry()],
      "finish ship",
    ],
    [
      "stops at an uncertain child that a retry has reopened",
      [invoke(STARTED), invoke(FAILED, timedOut), retry()],
      "stop at INVOKE child",
    ],
    [
      "forgets that uncertainty once the child has run again",
      [invoke(STARTED), invoke(FAILED, timedOut), retry(), invoke(STARTED), invoke(FAILED)],
      "undo ",
    ],
  ])("%s", (_, facts, expected) => {
    expect(planOf(...facts, ROLLBACK)).toBe(expected);
  });

  test.each<[string, Written[], string]>([
    ["stops at a failed undo", [undo(FAILED, "charge")], "stop at UNDO charge"],
    ["tries that undo again after a retry", [undo(FAILED, "charge"), retry()], "undo charge"],
    [
      "accepts an operator's word for an undo",
      [undo(FAILED, "charge"), undo(RESOLVED_DONE, "charge")],
      "undo ",
    ],
    [
      "undoes a step that is resolved as done",
      [step(FAILED, "a", UNDO, timedOut), step(RESOLVED_DONE, "a", UNDO)],
      "undo a,charge",
    ],
    [
      "passes one that is resolved as not done",
      [step(FAILED, "a", UNDO, timedOut), step(RESOLVED_NOT_DONE, "a", UNDO)],
      "undo charge",
    ],
    [
      "keeps an undeclared step that is resolved as done, whatever a replay declares",
      [shipped, step(RESOLVED_DONE, "ship"), step(DECLARED, "ship")],
      "final",
    ],
  ])("%s", (_, facts, expected) => {
    expect(planOf(CHARGED, ROLLBACK, ...facts)).toBe(expected);
  });

  test("a retry gives an uncertain step and its nested steps new tries, under the same key", () => {
    const failed = step(FAILED, "pay", UNDO, { ...timedOut, key: "k" });
    expect(
      callsOf(step(STARTED, "pay", UNDO), nested(FAILED, "pay/card"), failed, ROLLBACK, retry()),
    ).toMatchObject({
      pay: { status: CallStatus.OPEN, key: "k", failedTries: 0 },
      "pay/card": { status: CallStatus.UNSPECIFIED },
    });
  });

  test("a stop quotes the step's name for a shell", () => {
    const { stop } = planRollback(journalOf(CHARGED, step(COMPLETED, "it's $HOME"), ROLLBACK), "T");
    expect(stop?.reason).toContain(String.raw`taskmesh resolve T 'it'\''s $HOME'`);
  });
});

describe("a retry", () => {
  test("repeats only the failures that nothing has seen, under their keys", () => {
    const calls = callsOf(
      step(FAILED, "a"),
      step(SEEN, "a"),
      step(FAILED, "b", undefined, { key: "k" }),
      retry(),
    );
    expect(calls).toMatchObject({
      a: { status: CallStatus.FAILED },
      b: { status: CallStatus.UNSPECIFIED, key: "k" },
    });
  });

  test("gives a step that waits for its next try all of its attempts", () => {
    const tried = step(TRY_FAILED, "a", undefined, { delayMs: 500 });
    expect(callsOf(tried).a).toMatchObject({ failedTries: 1, wakeAtMs: 1_500 });
    expect(callsOf(tried, retry()).a).toMatchObject({ failedTries: 0, wakeAtMs: undefined });
  });

  test("changes the key of only the undone steps, and of their undos", () => {
    const before = [
      step(COMPLETED, "load"),
      CHARGED,
      ROLLBACK,
      undo(COMPLETED, "charge"),
      ROLLED_BACK,
      retry(),
    ];
    expect(callsOf(...before)).toMatchObject({
      load: { status: CallStatus.COMPLETED, keyName: "load" },
      charge: { status: CallStatus.UNSPECIFIED, key: "", keyName: "charge~2" },
    });
    expect(callsOf(...before, CHARGED, ROLLBACK)["undo:charge"]).toMatchObject({
      status: CallStatus.UNSPECIFIED,
      keyName: "undo:charge~2",
    });
  });

  test("from a step discards it with its nested and later steps, and salts their keys", () => {
    const journal = journalOf(
      step(COMPLETED, "a"),
      nested(COMPLETED, "b/x"),
      step(COMPLETED, "b"),
      step(COMPLETED, "c"),
      retry("b"),
    );
    expect([journal.calls.map(({ name, salt }) => name + salt), journal.salt]).toEqual([
      ["a"],
      "retried:5",
    ]);
  });

  test("from a nested step runs the enclosing step again", () => {
    const calls = callsOf(
      step(STARTED, "charge", UNDO),
      nested(COMPLETED, "charge/a"),
      nested(COMPLETED, "charge/b"),
      CHARGED,
      retry("charge/b"),
    );
    expect(Object.values(calls).map(({ name, status }) => [name, status])).toEqual([
      ["charge", CallStatus.UNSPECIFIED],
      ["charge/a", CallStatus.COMPLETED],
    ]);
  });

  test("from a step keeps an invoked child, whose call then follows the repeated steps", () => {
    const before = [
      CHARGED,
      invoke(STARTED, { reversal: Reversal.UNSPECIFIED }),
      invoke(COMPLETED),
      retry("charge"),
    ];
    const again = [
      invoke(STARTED, { reversal: Reversal.UNSPECIFIED }),
      invoke(COMPLETED, { reversal: Reversal.UNSPECIFIED }),
    ];
    expect(callsOf(...before).child).toMatchObject({
      status: CallStatus.UNSPECIFIED,
      childId: CHILD,
    });
    expect(planOf(...before, CHARGED, ...again, ROLLBACK)).toBe("stop at INVOKE child");
  });

  test("clears a stop", () => {
    expect(journalOf(step(STOPPED, "a")).stop).toBeDefined();
    expect(journalOf(step(STOPPED, "a"), retry()).stop).toBeUndefined();
  });
});

describe("the position of a scope", () => {
  const positionsOf = (...facts: Written[]): string[] =>
    Object.values(callsOf(...facts)).flatMap((call) => (call.isPosition ? call.name : []));

  test("is its last call that no deploy has inserted", () => {
    const item = step(COMPLETED, "rows/1/send", undefined, { scope: "rows/1/" });
    const inserted = step(COMPLETED, "new", undefined, { isInserted: true });
    expect(positionsOf(step(COMPLETED, "a"), step(STARTED, "b"), item, inserted)).toEqual([
      "b",
      "rows/1/send",
    ]);
  });

  test.each([STARTED, COMPLETED, FAILED])(
    "moves back if that call (fact %i) is resolved as not done",
    (type) => {
      expect(
        positionsOf(step(COMPLETED, "a"), step(type, "b"), step(RESOLVED_NOT_DONE, "b")),
      ).toEqual(["a"]);
    },
  );
});

describe("a child", () => {
  const rulesOf = (...facts: Written[]) =>
    childRulesOf(journalOf(...facts), { id: CHILD, type: "ship", isKeyed: false, index: 1 });
  const cancelled = [invoke(STARTED), ROLLBACK, invoke(FAILED), ROLLED_BACK, retry()];
  const undone = [
    invoke(STARTED),
    invoke(COMPLETED),
    ROLLBACK,
    undo(COMPLETED, "child"),
    ROLLED_BACK,
    retry(),
  ];

  test("must be submitted again, until an operator accepts new ones", () => {
    expect(rulesOf(CHARGED, retry())).toEqual({ isRequired: true, isChecked: false });
    expect(
      rulesOf(CHARGED, { type: RESOLVED_NOT_DONE, kind: CallKind.SUBMIT, name: "ship" }).isRequired,
    ).toBe(false);
  });

  test("must have the same data after a rollback, until an operator keeps it", () => {
    expect(rulesOf(...cancelled)).toEqual({ isRequired: true, isChecked: true });
    expect(rulesOf(...cancelled, invoke(RESOLVED_DONE)).isChecked).toBe(false);
    expect(callsOf(...cancelled, invoke(RESOLVED_DONE)).child).toMatchObject({
      status: CallStatus.UNSPECIFIED,
      childId: CHILD,
    });
  });

  test("is replaced under a fixed ID once it was undone", () => {
    expect(callsOf(...undone).child?.childId).toMatchInlineSnapshot(`"01HZZZZZZZCXDZ2PNGYY3GED69"`);
    expect(rulesOf(...undone)).toEqual({ isRequired: false, isChecked: false });
    const childId = callsOf(...undone).child?.childId ?? "";
    expect(rulesOf(...undone, invoke(STARTED, { childId })).isRequired).toBe(true);
  });

  test("belongs to a rollback until its call starts again", () => {
    expect(journalOf(...cancelled).isRolledBack(CHILD)).toBe(true);
    expect(journalOf(ROLLBACK, invoke(FAILED, { childId: CHILD })).isRolledBack(CHILD)).toBe(true);
    expect(journalOf(...cancelled, invoke(STARTED)).isRolledBack(CHILD)).toBe(false);
  });
});
