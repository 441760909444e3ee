// Rules 1 and 2: a step retries itself, throws only its final error, and is identified by its name.
import {
  ASYNC_SDKS,
  type Cases,
  change,
  completed,
  dead,
  DEPLOY,
  done,
  ends,
  kill,
  release,
  requested,
  RETRY,
  send,
  STEP_TIMEOUT_MS,
  stopped,
  thrice,
  waiting,
} from "../case.js";
import {
  all,
  attempt,
  call,
  CHILDREN,
  DAY_MS,
  each,
  event,
  FAIL_ONCE,
  invoke,
  IO,
  list,
  loop,
  NOW,
  read,
  set,
  sleep,
  step,
  submit,
  SUSPENDING_MS,
  undoable,
  value,
  when,
} from "../program.js";

const CARD_OR_INVOICE = attempt(step("card"), step("invoice"));
const SEND = step("send", { does: "send {item}" });
const UNSTORABLE_CHARGE = step("charge", { does: [call("charge"), { op: "unstorable" }] });

export const STEPS: Cases = {
  "catch does not see a transient error": {
    main: CARD_OR_INVOICE,
    faults: { card: ["refuse", "refuse"] },
    log: ["card (refused)", "card (refused)", "card"],
  },
  "catch does not see a transient error whose backoff suspends the task": {
    main: CARD_OR_INVOICE,
    task: { backoffMs: SUSPENDING_MS },
    faults: { card: ["refuse", "lose"] },
    log: ["card (refused)", "card", "card (repeated)"],
  },
  "catch sees the last error, also in a replay": {
    main: [CARD_OR_INVOICE, sleep("nap", 10), FAIL_ONCE, step("ship")],
    faults: { card: thrice("refuse") },
    log: [...thrice("card (refused)"), "invoice", "ship"],
  },
  "a non-retryable error is final, and keeps its class in a replay": {
    main: [attempt(step("card"), []), sleep("nap", 10), value("{error}")],
    faults: { card: ["decline"] },
    log: ["card (declined)"],
    outcome: completed("NonRetryableError"),
  },
  "each step has attempts of its own": {
    main: [step("reserve"), step("charge")],
    faults: { reserve: ["refuse", "refuse"], charge: ["refuse", "refuse"] },
    log: [
      ...["reserve (refused)", "reserve (refused)", "reserve"],
      ...["charge (refused)", "charge (refused)", "charge"],
    ],
  },
  "a step's attempts and backoff override the task's, and count across suspensions": {
    main: attempt(step("card", { maxAttempts: 2, backoffMs: SUSPENDING_MS }), step("invoice")),
    task: { maxAttempts: 1 },
    faults: { card: thrice("refuse") },
    log: ["card (refused)", "card (refused)", "invoice"],
    notBeforeMs: { invoice: SUSPENDING_MS },
  },
  "an uncaught final error makes the task dead, even if it is wrapped": {
    main: [call("run"), attempt(step("charge"), { op: "rethrow", isWrapped: true })],
    faults: { charge: thrice("refuse") },
    log: ["run", ...thrice("charge (refused)")],
    outcome: dead(/wrapped/),
  },
  "an error outside steps uses the task's attempts, and repeats no step": {
    main: [step("charge"), call("notify")],
    faults: { notify: thrice("refuse") },
    log: ["charge", ...thrice("notify (refused)")],
    outcome: dead(/notify was refused/),
  },
  "a kill repeats only the interrupted step, with its key, and uses no attempt": {
    main: [step("reserve"), step("charge"), step("ship")],
    task: { maxAttempts: 1 },
    faults: { charge: ["hold"] },
    script: [requested("charge"), kill()],
    log: ["reserve", "charge", "charge (repeated)", "ship"],
  },
  "a try that times out is repeated with its key": {
    only: ASYNC_SDKS,
    main: step("charge", { timeoutMs: STEP_TIMEOUT_MS }),
    faults: { charge: ["hold"] },
    log: ["charge", "charge (repeated)"],
  },
  "the last timeout is a StepTimeoutError": {
    only: ASYNC_SDKS,
    main: attempt(step("quote", { timeoutMs: STEP_TIMEOUT_MS, maxAttempts: 1 }), value("{error}")),
    faults: { quote: ["stall"] },
    log: ["quote (stalled)"],
    outcome: completed("StepTimeoutError"),
  },
  "a running step finishes its try when the handler throws": {
    main: all(step("slow"), step("check")),
    faults: { slow: ["hold"], check: ["decline"] },
    script: [requested("slow"), requested("check"), release("slow"), ends(dead(/check/)), RETRY],
    log: [["slow", "check (declined)"], "(dead)", "check"],
  },
  "an unstorable result stops the task past catch, and a retry uses the same key": {
    main: attempt(UNSTORABLE_CHARGE, step("invoice")),
    deploys: [{ main: attempt(step("charge"), step("invoice")) }],
    script: [ends(stopped(/charge/)), DEPLOY, RETRY],
    log: ["charge", "(stopped)", "charge (repeated)"],
    outcome: completed("charge@1"),
  },
  "an operator supplies a result that could not be stored": {
    main: UNSTORABLE_CHARGE,
    script: [ends(stopped(/charge/)), done("from the records")],
    log: ["charge", "(stopped)"],
    outcome: completed("from the records"),
  },
  "an unstorable result starts no rollback": {
    main: [
      undoable("reserve"),
      undoable("charge", { does: [call("charge"), { op: "unstorable" }] }),
    ],
    log: ["reserve", "charge"],
    outcome: stopped(/charge/),
  },

  "sequential steps with distinct names can await anything": {
    main: [
      IO,
      step("a"),
      IO,
      sleep("nap", 10),
      IO,
      step("b"),
      IO,
      FAIL_ONCE,
      event("go"),
      IO,
      step("c"),
    ],
    script: [waiting("go"), send("go")],
    log: ["a", "b", "c"],
  },
  "sequential steps with distinct names can await a native timer": {
    main: [step("a"), { op: "timer", ms: 20 }, step("b"), sleep("nap", 10), step("c")],
    log: ["a", "b", "c"],
  },
  "steps are matched by name when the outside order changes": {
    main: [set("sent", loop(read("rows"), step("send {item}"))), event("go"), value("{sent}")],
    world: { rows: ["a", "b"] },
    script: [waiting("go"), change("rows", ["c", "b", "a"]), send("go")],
    log: ["send a", "send b", "send c"],
    outcome: completed(["send c@1", "send b@1", "send a@1"]),
  },
  "a name that is used once keeps its result when its argument changes": {
    main: [
      set("to", read("address")),
      set("sent", step("send", { does: "send {to}" })),
      event("go"),
      value("{sent}"),
    ],
    world: { address: "old" },
    script: [waiting("go"), change("address", "new"), send("go")],
    log: ["send old"],
    outcome: completed("send old@1"),
  },
  "a repeated name is numbered, and skips a number that is in use": {
    main: loop(list("send#2", "send", "send"), [
      step("{item}", { does: "send" }),
      sleep("nap", 10),
    ]),
    log: ["send", "send", "send"],
  },
  "the longest name can be repeated": {
    main: loop(list("a", "b"), [step("n".repeat(256), { does: "send {item}" }), sleep("nap", 10)]),
    log: ["send a", "send b"],
  },
  "a step, a sleep and an event can share a name": {
    main: [step("x"), sleep("x", 10), event("x")],
    script: [send("x", "sent")],
    log: ["x"],
    outcome: completed("sent"),
  },
  "ctx.now is the same in every replay": {
    main: [set("at", NOW), submit("idle", { item: "{at}" }), sleep("nap", 10), FAIL_ONCE, CHILDREN],
    children: { idle: [] },
    log: [],
    outcome: completed("1/1"),
  },
  "sleepUntil returns immediately for a past time": {
    main: [
      set("start", NOW),
      { op: "sleepUntil", name: "due", origin: "{start}", offsetMs: -DAY_MS },
      step("late"),
    ],
    log: ["late"],
  },

  "a committed inner step is not repeated with its outer step": {
    main: step("outer", { does: [step("inner"), call("finish")] }),
    faults: { finish: ["lose"] },
    log: ["inner", "finish", "finish (repeated)"],
  },
  "inner steps of two outer steps are distinct": {
    main: loop(list("a", "b"), step("outer", { does: step("inner") })),
    log: ["inner", "inner"],
    outcome: completed(["inner@1", "inner@2"]),
  },
  "each try numbers its inner steps afresh": {
    main: step("outer", { does: loop(list("a", "b"), SEND) }),
    faults: { "send b": ["hold"] },
    script: [requested("send b"), kill()],
    log: ["send a", "send b", "send b (repeated)"],
  },
  "an inner step's final error is final for the outer step": {
    main: attempt(step("outer", { does: [call("begin"), step("inner")] }), step("fallback")),
    faults: { inner: thrice("refuse") },
    log: ["begin", ...thrice("inner (refused)"), "fallback"],
  },
  "an inner step waits out a long backoff in place": {
    main: step("outer", { does: [call("begin"), step("inner", { backoffMs: SUSPENDING_MS })] }),
    faults: { inner: ["refuse"] },
    log: ["begin", "inner (refused)", "inner"],
  },
  "an inner step cannot have an undo": {
    main: step("outer", { does: undoable("inner") }),
    log: [],
    outcome: dead(/inner.*undo|undo.*inner/s),
  },

  "each returns its results in the order of the list": {
    main: each("rows", list("a", "b"), SEND, 2),
    faults: { "send a": ["hold"] },
    script: [requested("send a"), requested("send b"), release("send a")],
    log: [["send a", "send b"]],
    outcome: completed(["send a@1", "send b@1"]),
  },
  "each counts a waiting item against its concurrency": {
    main: each("rows", list("a", "b", "c"), [SEND, event("read {item}")], 2),
    script: [
      waiting("read a"),
      waiting("read b"),
      send("read b"),
      waiting("read c"),
      send("read a"),
      send("read c"),
    ],
    log: [["send a", "send b"], "send c"],
  },
  "each runs every item, and throws the first error in the order of the list": {
    main: each(
      "rows",
      list("a", "b", "c"),
      [when(value("{item}"), "a", sleep("nap", 500)), SEND],
      3,
    ),
    faults: { "send a": ["decline"], "send b": ["decline"] },
    log: [["send a (declined)", "send b (declined)", "send c"]],
    outcome: dead(/send a was declined/),
  },
  "each rejects a duplicate key before any item starts": {
    main: each("rows", list("a", "twice", "twice"), SEND),
    log: [],
    outcome: dead(/twice/),
  },
  "each of an empty list returns an empty list": {
    main: each("rows", list(), SEND),
    log: [],
    outcome: completed([]),
  },
  "each matches items by key when the list changes": {
    main: [set("sent", each("rows", read("rows"), SEND)), event("go"), value("{sent}")],
    world: { rows: ["a", "b", "c"] },
    script: [waiting("go"), change("rows", ["d", "c", "a"]), send("go")],
    log: ["send a", "send b", "send c", "send d"],
    outcome: completed(["send d@1", "send c@1", "send a@1"]),
  },
  "each keeps keys with a slash or a percent sign apart": {
    main: each("rows", list("a", "a/b", "a%2Fb"), [SEND, step("b/send", { does: "copy {item}" })]),
    log: ["send a", "copy a", "send a/b", "copy a/b", "send a%2Fb", "copy a%2Fb"],
  },
  "items can sleep, invoke and nest each": {
    main: each(
      "outer",
      list("a", "b"),
      each("inner", list("x", "y"), [sleep("nap", 10), invoke("pay")]),
      2,
    ),
    children: { pay: step("charge") },
    log: ["charge", "charge", "charge", "charge"],
  },
  "items that start to sleep together all wake": {
    main: loop(
      list(1, 2, 3),
      each(
        "rows",
        list("a", "b", "c", "d"),
        [when(value("{item}"), "d", IO, step("work")), sleep("nap", 50)],
        4,
      ),
    ),
    log: Array<string>(9).fill("work"),
  },
  "each can be repeated": {
    main: loop(list(1, 2), [each("rows", list("a"), SEND), sleep("nap", 10)]),
    log: ["send a", "send a"],
  },
};
