// Programs that an engine which guesses would complete with a wrong result. Each is right, or stops with its remedy.
import {
  type Action,
  ASYNC_SDKS,
  CANCEL,
  cancelAt,
  CANCELLED,
  type Case,
  type Cases,
  completed,
  dead,
  DEPLOY,
  deployAt,
  done,
  ends,
  inChild,
  kill,
  notDone,
  rejected,
  release,
  requested,
  RETRY,
  RETRY_FAILED,
  send,
  stopped,
  thrice,
  waiting,
} from "../case.js";
import {
  attempt,
  call,
  CLOCK,
  DAY_MS,
  die,
  each,
  event,
  FAIL_ONCE,
  failOnceAt,
  final,
  harmless,
  invoke,
  list,
  loop,
  mail,
  NOW,
  type Program,
  read,
  RETHROW,
  set,
  sleep,
  step,
  SUSPENDING_MS,
  undoable,
  value,
  when,
} from "../program.js";

const ROWS = { rows: ["a", "b", "c", "d"] };
const SEND = step("send", { does: "send {item}" });
const UNSENT = read("rows", "send");
const NOTE = step("note", { does: "note {item}" });
const SEND_AND_NOTE = [SEND, NOTE];
const A_HAS_LEFT = stopped(/"rows\/a" is unfinished.*left the list.*resolve \w+ 'rows\/a' --done/s);
const ALL_SENT = ["send a", "send b", "send c", "send d"];

const delivery = (ship: Program): Program => [undoable("charge"), ship, event("delivery")];
const UNDECLARED_SHIP = stopped(/"ship".*undo.*taskmesh resolve \w+ 'ship'/);

/** The order is cancelled after a `ship` that declared nothing. */
function afterUndeclaredShip(remedy: Action[], log: string[], ship: Program = []): Case {
  return {
    main: delivery(step("ship")),
    deploys: [{ main: delivery(ship) }],
    script: [...cancelAt("delivery"), ends(UNDECLARED_SHIP), ...remedy],
    log: ["charge", "ship", "(stopped)", ...log],
    outcome: CANCELLED,
  };
}

const dispatch = (submission: Program): Program =>
  loop(read("rows", "mark"), [submission, call("mark {item}"), failOnceAt("b")]);

/** The dispatcher has stopped, because half of its children are no longer in its list. */
function afterShrunkList(remedy: Action[], stops = ["(stopped)"]): Case {
  return {
    main: dispatch(mail("{item}")),
    deploys: [{ main: dispatch(mail("{item}", { key: "{item}" })) }],
    world: ROWS,
    script: [ends(stopped(/\bkey\b/)), ...remedy],
    log: ["mark a", "mark b", ...stops, "mark c", "mark d"],
    mails: ["mail a", "mail b", "mail c", "mail d"],
  };
}

const billing = (name: string): Program => [
  set("payment", undoable(name, { does: "bill" })),
  event("approval"),
  final("ship", { does: "ship {payment}" }),
];

/** Reminds twice, at these times after the start. */
const reminders = (wait: Program, lastMs = 7_000): Program => [
  set("start", NOW),
  loop(list(5_000, lastMs), [wait, step("remind", { does: "remind {item}" })]),
];
const DUE = { name: "until", origin: "{start}", offsetMs: "{item}" };
const ON_TIME = {
  log: ["remind 5000", "remind 7000"],
  notBeforeMs: { "remind 5000": 5_000, "remind 7000": 7_000 },
};

/** The deploy stands in for a clock: the replay skips the first sleep, and the second has the same duration. */
function skippedSleep(reminder: Program, expected: Pick<Case, "log" | "mails">): Case {
  const wait = sleep("until", 5_000);
  return {
    main: loop(list("a", "b"), [wait, reminder]),
    deploys: [{ main: loop(list("a", "b"), [when(value("{item}"), "b", wait), reminder]) }],
    script: [waiting("until"), DEPLOY],
    outcome: stopped(/sleepUntil|sleep_until/),
    ...expected,
  };
}

const LOOK_UP_AND_SEND = [step("lookup", { does: "lookup {item}" }), SEND];
const SKIPS_B = ["lookup a", "send a", "lookup b (declined)", "lookup c", "send c"];

export const HAZARDS: Cases = {
  "a cancellation does not refund an order whose shipment declared nothing": {
    main: delivery(step("ship")),
    script: cancelAt("delivery"),
    log: ["charge", "ship"],
    outcome: UNDECLARED_SHIP,
  },
  "nor if that shipment is in flight": {
    main: delivery(step("ship")),
    faults: { ship: ["hold"] },
    script: [requested("ship"), CANCEL, release("ship")],
    log: ["charge", "ship"],
    allowsRepeats: true,
    outcome: UNDECLARED_SHIP,
  },
  "nor if the worker is killed in that shipment": {
    main: delivery(step("ship")),
    faults: { ship: ["hold"] },
    script: [requested("ship"), kill(CANCEL)],
    log: ["charge", "ship", "ship (repeated)"],
    outcome: UNDECLARED_SHIP,
  },
  "an undeclared shipment stops again after a retry": afterUndeclaredShip(
    [RETRY, ends(UNDECLARED_SHIP), done()],
    ["(stopped)"],
  ),
  "an undeclared shipment that is confirmed keeps the payment": afterUndeclaredShip([done()], []),
  "an undeclared shipment that was recalled is refunded": afterUndeclaredShip(
    [notDone()],
    ["undo charge"],
  ),
  "a deploy gives an undeclared shipment an undo": afterUndeclaredShip(
    [DEPLOY, RETRY],
    ["undo ship", "undo charge"],
    undoable("ship"),
  ),
  'a deploy declares an undeclared shipment "none"': afterUndeclaredShip(
    [DEPLOY, RETRY],
    ["undo charge"],
    harmless("ship"),
  ),
  "a deploy declares an undeclared shipment final": afterUndeclaredShip(
    [DEPLOY, RETRY],
    [],
    final("ship"),
  ),

  "a loop over unsent rows stops in its first run": {
    only: ASYNC_SDKS,
    main: loop(UNSENT, [SEND, failOnceAt("b")]),
    world: ROWS,
    log: ["send a"],
    outcome: stopped(/send.*each/s),
  },
  "a blocking loop over unsent rows stops when a replay has other rows": {
    only: ["python-blocking"],
    main: loop(UNSENT, [SEND, failOnceAt("b")]),
    world: ROWS,
    log: ["send a", "send b"],
    outcome: stopped(/send.*each/s),
  },
  "a blocking loop over unsent rows stops if it has failed after its first row": {
    only: ["python-blocking"],
    main: loop(UNSENT, [SEND, failOnceAt("a")]),
    world: ROWS,
    log: ["send a"],
    outcome: stopped(/send.*each/s),
  },
  "a blocking loop over unsent rows stops after a step's backoff": {
    only: ["python-blocking"],
    main: loop(UNSENT, SEND),
    world: ROWS,
    task: { backoffMs: SUSPENDING_MS },
    faults: { "send c": ["refuse"] },
    log: ["send a", "send b", "send c (refused)"],
    outcome: stopped(/send.*each/s),
  },
  "each sends every unsent row despite a kill": {
    main: each("rows", UNSENT, SEND),
    world: ROWS,
    faults: { "send c": ["stall"] },
    script: [requested("send c"), kill()],
    log: ["send a", "send b", "send c (stalled)", "send c", "send d"],
  },
  "an unfinished item that has left its list stops each": {
    main: each("rows", UNSENT, SEND_AND_NOTE),
    world: { rows: ["a"] },
    faults: { "note a": ["decline"] },
    script: [ends(dead(/declined/)), RETRY, ends(stopped(/"rows\/a".*left the list/s)), done()],
    log: ["send a", "note a (declined)", "(dead)", "(stopped)"],
  },
  "an item that is killed as it leaves its list stops each": {
    main: each("rows", UNSENT, SEND_AND_NOTE),
    world: { rows: ["a", "b"] },
    faults: { "send a": ["hold"] },
    script: [requested("send a"), kill(), ends(A_HAS_LEFT), RETRY, ends(A_HAS_LEFT), done()],
    log: ["send a", "(stopped)", "(stopped)", "send b", "note b"],
  },
  "so does one that fails between its steps": {
    main: each("rows", UNSENT, [SEND, failOnceAt("a"), NOTE]),
    world: { rows: ["a", "b"] },
    log: ["send a", "send b", "note b"],
    outcome: A_HAS_LEFT,
  },
  "and one whose failure a suspension would hide": {
    main: each("rows", UNSENT, SEND_AND_NOTE),
    world: { rows: ["a", "b"] },
    task: { backoffMs: SUSPENDING_MS },
    faults: { "note a": ["decline"], "send b": ["refuse"] },
    log: ["send a", "note a (declined)", "send b (refused)"],
    outcome: A_HAS_LEFT,
  },
  "finished items can leave the list": {
    main: [each("rows", UNSENT, SEND_AND_NOTE, 2), FAIL_ONCE],
    world: { rows: ["a", "b"] },
    log: [["send a", "note a", "send b", "note b"]],
  },
  "distinct names send every unsent row despite a failure": {
    main: loop(UNSENT, [step("send {item}"), failOnceAt("b")]),
    world: ROWS,
    log: ALL_SENT,
  },
  "rows that a step has read are all sent despite a failure": {
    main: loop(step("rows", { does: UNSENT }), [SEND, failOnceAt("b")]),
    world: ROWS,
    log: ALL_SENT,
  },

  "children for unmarked rows stop again if keys are added later": afterShrunkList(
    [DEPLOY, RETRY, ends(stopped(/\bkey\b/)), notDone()],
    ["(stopped)", "(stopped)"],
  ),
  "children for unmarked rows stop, and continue once resolved as new": afterShrunkList([
    notDone(),
  ]),
  "keyed children for unmarked rows are all submitted": {
    main: dispatch(mail("{item}", { key: "{item}" })),
    world: ROWS,
    log: ["mark a", "mark b", "mark c", "mark d"],
    mails: ["mail a", "mail b", "mail c", "mail d"],
  },

  "a renamed step with an undo stops, and takes the result that an operator gives it": {
    main: billing("bill"),
    deploys: [{ main: billing("charge") }],
    script: [...deployAt("approval"), ends(stopped(/charge.*patched/s)), done("bill@1")],
    log: ["bill", "(stopped)", "ship bill@1"],
  },
  "a renamed step with an undo continues once the deploy is reverted": {
    main: billing("bill"),
    deploys: [{ main: billing("charge") }, { main: billing("bill") }],
    script: [...deployAt("approval"), ends(stopped(/charge/)), DEPLOY, RETRY],
    log: ["bill", "(stopped)", "ship bill@1"],
  },
  "a step that has lost both its name and its undo does not complete unnoticed": {
    main: [undoable("bill"), event("approval")],
    deploys: [{ main: [step("charge"), event("approval")] }],
    script: [...deployAt("approval"), ends(stopped(/"bill".*"charge".*twice/s)), notDone()],
    log: ["bill", "charge", "(stopped)"],
  },
  "a rollback neither repeats nor forgets a renamed step": {
    main: billing("bill"),
    deploys: [{ main: billing("charge") }, { main: billing("bill") }],
    script: [waiting("approval"), DEPLOY, CANCEL, ends(stopped(/bill/)), DEPLOY, RETRY],
    log: ["bill", "(stopped)", "undo bill"],
    outcome: CANCELLED,
  },

  "a charge whose worker was killed is refunded after a cancellation": {
    main: delivery(final("ship")),
    faults: { charge: ["hold"] },
    script: [requested("charge"), kill(CANCEL)],
    log: ["charge", "charge (repeated)", "undo charge"],
    outcome: CANCELLED,
  },
  "a charge that never arrived is finished and refunded after a cancellation": {
    main: delivery(final("ship")),
    faults: { charge: ["stall"] },
    script: [requested("charge"), kill(CANCEL)],
    log: ["charge (stalled)", "charge", "undo charge"],
    outcome: CANCELLED,
  },

  "a sleep for the time left on the clock stops rather than remind early": {
    main: reminders({ op: "sleepIfAhead", clock: CLOCK, ...DUE }, DAY_MS),
    log: ["remind 5000"],
    notBeforeMs: { "remind 5000": 5_000 },
    outcome: stopped(/sleepUntil|sleep_until/),
  },
  "it continues once a deploy uses sleepUntil": {
    main: reminders({ op: "sleepIfAhead", clock: CLOCK, ...DUE }, 20_000),
    deploys: [{ main: reminders({ op: "sleepUntil", ...DUE }, 20_000) }],
    script: [ends(stopped(/sleepUntil|sleep_until/)), DEPLOY, RETRY],
    log: ["remind 5000", "(stopped)", "remind 20000"],
    notBeforeMs: { "remind 20000": 20_000 },
  },
  "a loop of equal sleeps stops too": skippedSleep(step("remind"), { log: ["remind"] }),
  "so does one that submits its reminders": skippedSleep(mail("{item}"), {
    log: [],
    mails: ["mail a"],
  }),
  "and one that invokes them": skippedSleep(invoke("mail", { item: "{item}" }), {
    log: [],
    mails: ["mail a"],
  }),
  "a single sleep for the time left can precede steps with undos": {
    main: [
      set("start", NOW),
      { op: "sleepIfAhead", clock: CLOCK, ...DUE, offsetMs: 3_000 },
      delivery(final("ship")),
    ],
    script: [waiting("delivery"), send("delivery")],
    log: ["charge", "ship"],
    notBeforeMs: { charge: 3_000 },
  },
  "a sleep for the time left by ctx.now reminds on time": {
    main: reminders({ op: "sleepIfAhead", clock: NOW, ...DUE }),
    ...ON_TIME,
  },
  "sleepUntil reminds on time": { main: reminders({ op: "sleepUntil", ...DUE }), ...ON_TIME },

  "a step without options gets a key": {
    main: step("charge"),
    faults: { charge: ["lose"] },
    log: ["charge", "charge (repeated)"],
    outcome: completed("charge@1"),
  },

  "a retry after a failed rollback finishes it before anything is charged again": {
    main: [undoable("reserve"), undoable("charge"), undoable("ship")],
    faults: { ship: ["decline"], "undo charge": thrice("refuse") },
    script: [ends(stopped(/undo:charge/)), RETRY, ends(dead(/ship was declined/)), RETRY],
    log: [
      ...["reserve", "charge", "ship (declined)", ...thrice("undo charge (refused)"), "(stopped)"],
      ...["undo charge", "undo reserve", "(dead)", "reserve", "charge", "ship"],
    ],
  },
  "a retry continues a dead child that has charged and has children of its own": {
    main: [undoable("reserve"), invoke("pay", { undo: "none" })],
    children: { pay: [step("charge"), mail("receipt"), step("confirm")] },
    faults: { confirm: ["decline"] },
    script: [ends(dead(/confirm was declined/)), RETRY],
    log: [
      "reserve",
      "charge",
      "confirm (declined)",
      "undo reserve",
      "(dead)",
      "reserve",
      "confirm",
    ],
    mails: ["mail receipt"],
  },
  ...Object.fromEntries(
    [{}, { key: "payment" }].map((key): [string, Case] => [
      `a dead child is not replaced when a retry changes its data (${JSON.stringify(key)})`,
      {
        main: [
          set("stock", undoable("reserve")),
          invoke("pay", { item: "{stock}", undo: "none", ...key }),
        ],
        children: { pay: [step("charge"), step("confirm")] },
        faults: { confirm: ["decline"] },
        script: [ends(dead(/confirm was declined/)), RETRY],
        log: ["reserve", "charge", "confirm (declined)", "undo reserve", "(dead)", "reserve"],
        outcome: stopped(/child/),
      },
    ]),
  ),
  "a parent cannot catch its child's failed undo, and falls back only after the refund": {
    main: attempt(invoke("pay"), step("invoice")),
    children: { pay: [undoable("charge"), harmless("confirm")] },
    faults: { confirm: ["decline"], "undo charge": ["decline"] },
    script: [ends(stopped(/child/)), rejected(RETRY, /[\dA-Z]{26}/), inChild("pay", RETRY)],
    log: [
      "charge",
      "confirm (declined)",
      "undo charge (declined)",
      "(stopped)",
      "undo charge",
      "invoice",
    ],
  },
  "--failed does not renumber the sends of a loop that has continued": {
    main: [loop(list("a", "b", "c"), attempt(LOOK_UP_AND_SEND, [])), RETHROW],
    faults: { "lookup b": ["decline"] },
    script: [ends(dead(/lookup b/)), rejected(RETRY_FAILED, /--from-step '?lookup#2/)],
    log: [...SKIPS_B, "(dead)"],
    outcome: dead(/lookup b/),
  },
  "--failed does not renumber them if the handler threw an error of its own": {
    main: [loop(list("a", "b", "c"), attempt(LOOK_UP_AND_SEND, [])), die("some have failed")],
    faults: { "lookup b": ["decline"] },
    script: [ends(dead(/some have failed/)), RETRY_FAILED],
    log: [...SKIPS_B, "(dead)"],
    outcome: dead(/some have failed/),
  },
  "--failed gives the failed item of each its own send": {
    main: each("rows", list("a", "b", "c"), LOOK_UP_AND_SEND),
    faults: { "lookup b": ["decline"] },
    script: [ends(dead(/lookup b/)), RETRY_FAILED],
    log: [...SKIPS_B, "(dead)", "lookup b", "send b"],
    outcome: completed(["send a@1", "send b@1", "send c@1"]),
  },
};
