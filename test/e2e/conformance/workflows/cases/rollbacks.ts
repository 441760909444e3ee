// Rules 5 to 7: what each step declares, the order of a rollback, and where a rollback stops.
import {
  type Action,
  ASYNC_SDKS,
  CANCEL,
  cancelAt,
  CANCELLED,
  type Case,
  type Cases,
  change,
  completed,
  dead,
  done,
  ends,
  inChild,
  kill,
  notDone,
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
  die,
  each,
  event,
  FAIL_ONCE,
  final,
  harmless,
  invoke,
  IO,
  list,
  loop,
  mail,
  NOW,
  race,
  read,
  sleep,
  step,
  submit,
  SUSPENDING_MS,
  UNDO,
  undoable,
  value,
  when,
} from "../program.js";
import type { Fault } from "../provider.js";

const PAID = [undoable("reserve"), undoable("charge")];
const REFUNDED = ["undo charge", "undo reserve"];
const ONE_TIMED_TRY = { timeoutMs: STEP_TIMEOUT_MS, maxAttempts: 1 };
const REJECT = die("rejected");
const REJECTED = dead(/rejected/);

const FAILED_FINAL = stopped(/ship.*final.*--not-done/s);
const UNKNOWN_CHARGE = stopped(/"charge".*taskmesh resolve \w+ 'charge'/);
const FAILED_REFUND = stopped(/undo:charge.*retry.*--done/s);

/** The only try of the charge times out. */
function afterTimeout(fault: Fault, remedy: Action, log: string[]): Case {
  return {
    only: ASYNC_SDKS,
    main: [undoable("reserve"), undoable("charge", ONE_TIMED_TRY)],
    faults: { charge: [fault] },
    script: [ends(UNKNOWN_CHARGE), remedy],
    log: ["reserve", fault === "hold" ? "charge" : "charge (stalled)", "(stopped)", ...log],
    outcome: { status: "dead" },
  };
}

/** The handler catches that timeout, and sends an invoice instead. */
function afterCaughtTimeout(remedy: Action, log: string[]): Case {
  return {
    only: ASYNC_SDKS,
    main: [attempt(undoable("charge", ONE_TIMED_TRY), undoable("invoice")), final("ship")],
    faults: { charge: ["hold"] },
    script: [ends(UNKNOWN_CHARGE), remedy],
    log: ["charge", "(stopped)", ...log],
  };
}

/** The order is cancelled while its shipment waits for the pickup. */
const CANCEL_AT_PICKUP = [inChild("ship", waiting("pickup")), CANCEL];
const SHIP_SAGA = [undoable("pack"), event("pickup"), final("ship")];

export const ROLLBACKS: Cases = {
  "a caught unknown outcome stops, and needs no fallback if it was done": afterCaughtTimeout(
    done("charge@1"),
    ["ship"],
  ),
  "a caught unknown outcome stops, and falls back if it was not done": afterCaughtTimeout(
    notDone(),
    ["invoice", "ship"],
  ),
  "a caught unknown outcome stops, and a retry repeats its key": afterCaughtTimeout(RETRY, [
    "charge (repeated)",
    "ship",
  ]),
  "a final step keeps its own item and what precedes the list, but no other item": {
    main: [
      undoable("reserve"),
      each("parcels", list("a", "b"), [
        undoable("charge", { does: "charge {item}" }),
        when(value("{item}"), "b", event("pickup")),
        final("ship", { does: "ship {item}" }),
      ]),
    ],
    script: cancelAt("pickup"),
    log: ["reserve", "charge a", "ship a", "charge b", "undo charge b"],
    outcome: { status: "cancelled" },
  },
  "an undeclared step does not stop a task that completes": {
    main: [...PAID, step("ship")],
    log: ["reserve", "charge", "ship"],
  },
  "an undeclared step stops the rollback of a failure": {
    main: [...PAID, step("ship"), REJECT],
    log: ["reserve", "charge", "ship"],
    outcome: stopped(/"ship"/),
  },
  "an undeclared invocation stops a rollback": {
    main: [...PAID, invoke("ship"), REJECT],
    children: { ship: step("ship") },
    log: ["reserve", "charge", "ship"],
    outcome: stopped(/child:/),
  },
  "an undeclared step in a later item stops a rollback": {
    main: [...PAID, each("parcels", list("a"), step("ship")), REJECT],
    log: ["reserve", "charge", "ship"],
    outcome: stopped(/parcels\/a\/ship/),
  },
  "a rollback passes an undeclared step before the first undo": {
    main: [step("quote"), ...PAID, REJECT],
    log: ["quote", "reserve", "charge", ...REFUNDED],
    outcome: REJECTED,
  },
  "a rollback passes an undeclared step that has failed": {
    main: [...PAID, step("ship")],
    faults: { ship: thrice("refuse") },
    log: ["reserve", "charge", ...thrice("ship (refused)"), ...REFUNDED],
    outcome: dead(/ship was refused/),
  },
  'a rollback passes "none", waits, submissions and inner steps': {
    main: [
      ...PAID,
      harmless("receipt", { does: step("print") }),
      sleep("nap", 10),
      mail("a"),
      CHILDREN,
      NOW,
      REJECT,
    ],
    log: ["reserve", "charge", "print", ...REFUNDED],
    mails: ["mail a"],
    outcome: REJECTED,
  },

  "a task that completes undoes nothing, even if it has caught an error": {
    main: [...PAID, attempt(undoable("insure"), [])],
    faults: { insure: ["decline"] },
    log: ["reserve", "charge", "insure (declined)"],
  },
  "an error outside steps rolls back only after the last attempt": {
    main: [...PAID, call("notify")],
    faults: { notify: [...thrice<Fault>("refuse"), "refuse"] },
    log: ["reserve", "charge", ...REFUNDED],
    optional: ["notify (refused)"],
    outcome: dead(/notify was refused/),
  },
  "a deadline rolls back": {
    main: [...PAID, event("approval")],
    task: { deadlineMs: 12_000 },
    allowsRepeats: true,
    log: ["reserve", "charge", ...REFUNDED],
    outcome: dead(/deadline/),
  },
  "a rollback starts no step, even in catch or finally": {
    main: [
      ...PAID,
      { op: "try", body: event("approval"), catch: harmless("alert"), finally: harmless("close") },
      mail("a"),
    ],
    script: cancelAt("approval"),
    log: ["reserve", "charge", ...REFUNDED],
    outcome: CANCELLED,
  },
  "a rollback does not continue past an event that has just arrived": {
    main: [...PAID, all(harmless("slow"), event("approval")), final("ship")],
    faults: { slow: ["hold"] },
    script: [requested("slow"), kill(send("approval"), CANCEL)],
    log: ["reserve", "charge", "slow", ...REFUNDED],
    outcome: CANCELLED,
  },
  "parallel steps are undone in the reverse order of their completion": {
    main: [all(undoable("slow"), [undoable("fast"), harmless("mark")]), REJECT],
    faults: { slow: ["hold"] },
    script: [requested("slow"), requested("mark"), release("slow")],
    log: [["slow", "fast", "mark"], "undo slow", "undo fast"],
    outcome: REJECTED,
  },
  "each item and each repetition is undone with its own result": {
    main: [each("rows", list("a", "b"), loop(list(1, 2), undoable("book"))), REJECT],
    log: [...Array<string>(4).fill("book"), ...Array<string>(4).fill("undo book")],
    outcome: REJECTED,
  },
  "a failure lets a parallel charge finish, and refunds it": {
    main: all(undoable("charge"), undoable("reserve")),
    faults: { charge: ["hold"], reserve: ["decline"] },
    script: [requested("charge"), requested("reserve"), release("charge")],
    log: [["charge", "reserve (declined)"], "undo charge"],
    outcome: dead(/reserve was declined/),
  },
  "a failure next to a list undoes the items that do I/O between their steps": {
    main: all(each("stock", list("a"), [IO, undoable("reserve"), IO, undoable("pack")]), [
      harmless("quote"),
      undoable("charge"),
    ]),
    faults: { quote: ["hold"], charge: ["decline"] },
    script: [requested("quote"), requested("pack"), release("quote")],
    log: [["reserve", "pack", "quote"], "charge (declined)", "undo pack", "undo reserve"],
    outcome: dead(/charge was declined/),
    only: ASYNC_SDKS,
  },
  "a cancellation finishes a charge that is in flight, and refunds it": {
    main: [...PAID, event("approval")],
    faults: { charge: ["hold"] },
    script: [requested("charge"), CANCEL, release("charge")],
    log: ["reserve", "charge", ...REFUNDED],
    allowsRepeats: true,
    outcome: CANCELLED,
  },
  "a charge that a cancellation has aborted has not used its only attempt": {
    only: ASYNC_SDKS,
    main: [undoable("charge", { maxAttempts: 1 }), event("approval")],
    faults: { charge: ["hold"] },
    script: [requested("charge"), CANCEL],
    log: ["charge", "charge (repeated)", "undo charge"],
    outcome: CANCELLED,
  },
  "a charge that the task's timeout has aborted is finished and refunded": {
    only: ASYNC_SDKS,
    main: [undoable("charge"), event("approval")],
    task: { maxAttempts: 1, timeoutMs: 2 * STEP_TIMEOUT_MS },
    faults: { charge: ["hold"] },
    log: ["charge", "charge (repeated)", "undo charge"],
    outcome: { status: "dead" },
  },
  "a charge that has lost a race is finished and refunded": {
    main: [race(undoable("charge"), event("abort")), harmless("alert"), REJECT],
    faults: { charge: ["hold"] },
    script: [requested("charge"), send("abort"), requested("alert"), release("charge")],
    log: ["charge", "alert", "undo charge"],
    allowsRepeats: true,
    outcome: REJECTED,
  },
  "a charge that asyncio.wait_for has given up on is finished and refunded": {
    main: [
      { op: "waitFor", ms: STEP_TIMEOUT_MS, body: undoable("charge") },
      harmless("alert"),
      REJECT,
    ],
    faults: { charge: ["hold"] },
    script: [requested("alert"), release("charge")],
    log: ["charge", "alert", "undo charge"],
    allowsRepeats: true,
    outcome: REJECTED,
  },
  "a charge that a TaskGroup has cancelled is finished and refunded": {
    main: { op: "taskGroup", branches: [undoable("charge"), [event("go"), undoable("reserve")]] },
    faults: { charge: ["hold"], reserve: thrice("refuse") },
    script: [requested("charge"), send("go"), requested("reserve"), release("charge")],
    log: [["charge", ...thrice("reserve (refused)")], "undo charge"],
    allowsRepeats: true,
    outcome: { status: "dead" },
  },
  "a cancellation finishes a charge that is in its backoff, and refunds it": {
    main: [undoable("charge", { backoffMs: 3_000 }), event("approval")],
    faults: { charge: ["lose"] },
    script: [requested("charge"), CANCEL],
    log: ["charge", "charge (repeated)", "undo charge"],
    outcome: CANCELLED,
  },
  "a cancellation finishes the inner steps of a started step": {
    main: [undoable("pay", { does: [step("authorize"), step("charge")] }), event("approval")],
    faults: { authorize: ["hold"] },
    script: [requested("authorize"), kill(CANCEL)],
    log: ["authorize", "authorize (repeated)", "charge", "undo charge"],
    outcome: CANCELLED,
  },
  "a started step that is then declined is not undone": {
    main: [...PAID, event("approval")],
    faults: { charge: ["stall", "decline"] },
    script: [requested("charge"), kill(CANCEL)],
    log: ["reserve", "charge (stalled)", "charge (declined)", "undo reserve"],
    outcome: CANCELLED,
  },
  "an undo retries itself with its key, across a suspension": {
    main: [...PAID, REJECT],
    task: { backoffMs: SUSPENDING_MS },
    faults: { "undo charge": ["lose"] },
    log: ["reserve", "charge", "undo charge", "undo charge (repeated)", "undo reserve"],
    outcome: REJECTED,
  },
  "a kill repeats only the interrupted undo": {
    main: [...PAID, REJECT],
    faults: { "undo reserve": ["hold"] },
    script: [requested("undo reserve"), kill()],
    log: ["reserve", "charge", ...REFUNDED, "undo reserve (repeated)"],
    outcome: REJECTED,
  },
  "a second cancellation does not interrupt a rollback": {
    main: [...PAID, event("approval")],
    faults: { "undo charge": ["hold"] },
    script: [...cancelAt("approval"), requested("undo charge"), CANCEL, release("undo charge")],
    log: ["reserve", "charge", ...REFUNDED],
    outcome: CANCELLED,
  },
  "an undo can have inner steps and submit a child": {
    main: [
      step("charge", { undo: [step("refund", { does: UNDO }), mail("sorry"), call("finish")] }),
      REJECT,
    ],
    faults: { finish: ["refuse"] },
    log: ["charge", "undo charge", "finish (refused)", "finish"],
    mails: ["mail sorry"],
    outcome: REJECTED,
  },
  "an error outside steps in the rollback's replay is retried": {
    main: [FAIL_ONCE, ...PAID, event("approval")],
    script: cancelAt("approval"),
    log: ["reserve", "charge", ...REFUNDED],
    outcome: CANCELLED,
  },

  "a cancellation after a final step undoes nothing": {
    main: [...PAID, final("ship"), undoable("insure"), event("delivery")],
    script: cancelAt("delivery"),
    log: ["reserve", "charge", "ship", "insure"],
    outcome: CANCELLED,
  },
  "a failure after a final step undoes nothing, and a retry continues": {
    main: [...PAID, final("ship"), step("survey")],
    faults: { survey: ["decline"] },
    script: [ends(dead(/survey/)), RETRY],
    log: ["reserve", "charge", "ship", "survey (declined)", "(dead)", "survey"],
  },
  "a cancellation finishes a final step that has started": {
    main: [...PAID, final("ship"), event("delivery")],
    faults: { ship: ["stall"] },
    script: [requested("ship"), kill(CANCEL)],
    log: ["reserve", "charge", "ship (stalled)", "ship"],
    outcome: CANCELLED,
  },
  "a final invocation is finished, and nothing is undone": {
    main: [...PAID, invoke("ship", { final: true }), event("delivery")],
    children: { ship: [event("pickup"), step("ship")] },
    script: [...CANCEL_AT_PICKUP, inChild("ship", send("pickup"))],
    log: ["reserve", "charge", "ship"],
    outcome: CANCELLED,
  },
  "a final step that fails stops, and a retry completes the order": {
    main: [...PAID, final("ship")],
    faults: { ship: thrice("lose") },
    script: [ends(FAILED_FINAL), RETRY],
    log: [
      "reserve",
      "charge",
      "ship",
      "ship (repeated)",
      "ship (repeated)",
      "(stopped)",
      "ship (repeated)",
    ],
  },
  "a final step that fails stops, and rolls back once resolved as not done": {
    main: [...PAID, final("ship")],
    faults: { ship: ["decline"] },
    script: [ends(FAILED_FINAL), notDone()],
    log: ["reserve", "charge", "ship (declined)", "(stopped)", ...REFUNDED],
    outcome: dead(/ship was declined/),
  },
  "a final step that fails stops, and completes once resolved as done": {
    main: [...PAID, final("ship", { maxAttempts: 1 })],
    faults: { ship: ["lose"] },
    script: [ends(FAILED_FINAL), done("ship@1")],
    log: ["reserve", "charge", "ship", "(stopped)"],
    outcome: completed("ship@1"),
  },
  "a final step whose failure was caught still stops a rollback": {
    main: [...PAID, attempt(final("ship"), harmless("alert")), REJECT],
    faults: { ship: ["decline"] },
    log: ["reserve", "charge", "ship (declined)", "alert"],
    outcome: FAILED_FINAL,
  },
  "a final step that fails does not stop a task without undos": {
    main: final("ship"),
    faults: { ship: ["decline"] },
    log: ["ship (declined)"],
    outcome: dead(/ship was declined/),
  },

  "a failed undo stops before the earlier ones, which run once it is resolved": {
    main: [...PAID, event("approval")],
    faults: { "undo charge": ["decline"] },
    script: [...cancelAt("approval"), ends(FAILED_REFUND), done()],
    log: ["reserve", "charge", "undo charge (declined)", "(stopped)", "undo reserve"],
    outcome: CANCELLED,
  },
  "a failed undo keeps its key in a retry": {
    main: [undoable("charge", { maxAttempts: 1 }), REJECT],
    faults: { "undo charge": ["lose"] },
    script: [ends(FAILED_REFUND), RETRY],
    log: ["charge", "undo charge", "(stopped)", "undo charge (repeated)"],
    outcome: REJECTED,
  },
  "a charge that timed out is refunded once resolved as done": afterTimeout(
    "hold",
    done("charge@1"),
    REFUNDED,
  ),
  "a charge that timed out is passed once resolved as not done": afterTimeout("stall", notDone(), [
    "undo reserve",
  ]),
  "a charge that timed out is finished and refunded by a retry": afterTimeout("hold", RETRY, [
    "charge (repeated)",
    ...REFUNDED,
  ]),
  "a timeout that a non-retryable error follows is no unknown outcome": {
    only: ASYNC_SDKS,
    main: [undoable("reserve"), undoable("charge", { timeoutMs: STEP_TIMEOUT_MS })],
    faults: { charge: ["stall", "decline"] },
    log: ["reserve", "charge (stalled)", "charge (declined)", "undo reserve"],
    outcome: dead(/charge was declined/),
  },
  'a timeout of a step that declares "none" does not stop a rollback': {
    only: ASYNC_SDKS,
    main: [undoable("charge"), harmless("receipt", ONE_TIMED_TRY)],
    faults: { receipt: ["hold"] },
    log: ["charge", "receipt", "undo charge"],
    outcome: { status: "dead" },
  },
  "an interrupted charge whose later tries are refused has an unknown outcome": {
    main: PAID,
    faults: { charge: ["hold", ...thrice<Fault>("refuse")] },
    script: [requested("charge"), kill()],
    log: ["reserve", "charge", ...thrice("charge (refused)")],
    outcome: UNKNOWN_CHARGE,
  },
  "an inner step that timed out makes the outcome of its step unknown": {
    only: ASYNC_SDKS,
    main: [undoable("reserve"), undoable("charge", { does: step("charge", ONE_TIMED_TRY) })],
    faults: { charge: ["hold"] },
    log: ["reserve", "charge"],
    outcome: UNKNOWN_CHARGE,
  },
  "a child that has died of a timeout has an unknown outcome": {
    only: ASYNC_SDKS,
    main: [undoable("reserve"), invoke("pay", { undo: UNDO })],
    children: { pay: step("charge", ONE_TIMED_TRY) },
    faults: { charge: ["hold"] },
    log: ["reserve", "charge"],
    outcome: stopped(/may have taken effect/),
  },
  "a rollback whose replay does not reach an undo stops": {
    main: [step("quote"), when(read("state"), "open", [undoable("charge"), event("approval")])],
    world: { state: "open" },
    script: [
      waiting("approval"),
      change("state", "closed"),
      CANCEL,
      ends(stopped(/undo:charge/)),
      change("state", "open"),
      RETRY,
    ],
    log: ["quote", "charge", "(stopped)", "undo charge"],
    outcome: CANCELLED,
  },
  "a rollback whose replay returns before any call stops": {
    main: when(read("state"), "open", [undoable("charge"), event("approval")]),
    world: { state: "open" },
    script: [waiting("approval"), change("state", "closed"), CANCEL],
    log: ["charge"],
    outcome: stopped(/undo/),
  },

  "a completed child is undone only by the undo of its invocation": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO }), REJECT],
    children: { ship: [undoable("pack"), undoable("ship")] },
    log: ["charge", "pack", "ship", "undo ship", "undo charge"],
    outcome: REJECTED,
  },
  "a dead child rolls back before its parent": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO })],
    children: { ship: [undoable("pack"), undoable("ship")] },
    faults: { ship: ["decline"] },
    log: ["charge", "pack", "ship (declined)", "undo pack", "undo charge"],
    outcome: dead(/ship was declined/),
  },
  "a child with undos is cancelled first, and a retry continues it after the charge": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO })],
    children: { ship: SHIP_SAGA },
    script: [
      ...CANCEL_AT_PICKUP,
      ends(CANCELLED),
      RETRY,
      inChild("ship", waiting("pickup")),
      inChild("ship", send("pickup")),
    ],
    log: ["charge", "pack", "undo pack", "undo charge", "(cancelled)", "charge", "pack", "ship"],
  },
  "a child that has not started is cancelled": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO, delayMs: DAY_MS })],
    children: { ship: step("ship") },
    script: [...cancelAt("children"), ends(CANCELLED), inChild("ship", ends(CANCELLED))],
    log: ["charge", "undo charge", "(cancelled)", "(cancelled)"],
    outcome: CANCELLED,
  },
  "a shared child is left alone": {
    main: [invoke("other"), undoable("charge"), invoke("audit", { uniqueKey: "u", undo: "none" })],
    children: {
      other: [submit("audit", { uniqueKey: "u" }), value(null)],
      audit: [event("go"), step("audit")],
    },
    script: [
      requested("charge"),
      ...cancelAt("children"),
      ends(CANCELLED),
      inChild("audit", send("go")),
      requested("audit"),
    ],
    log: ["charge", "undo charge", "(cancelled)", "audit"],
    outcome: CANCELLED,
  },
  "a started child without undos finishes, and is then undone": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO }), event("delivery")],
    children: { ship: [step("label"), event("pickup"), step("ship")] },
    script: [...CANCEL_AT_PICKUP, inChild("ship", send("pickup"))],
    log: ["charge", "label", "ship", "undo ship", "undo charge"],
    outcome: CANCELLED,
  },
  'a child that was invoked with "none" is cancelled': {
    main: [undoable("charge"), invoke("ship", { undo: "none" })],
    children: { ship: [step("label"), event("pickup"), step("ship")] },
    script: [...CANCEL_AT_PICKUP, ends(CANCELLED), inChild("ship", ends(CANCELLED))],
    log: ["charge", "label", "undo charge", "(cancelled)", "(cancelled)"],
    outcome: CANCELLED,
  },
  "a child that has died after its final step has an unknown outcome": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO })],
    children: { ship: [undoable("pack"), final("ship"), REJECT] },
    log: ["charge", "pack", "ship"],
    outcome: stopped(/may have taken effect/),
  },
  "a child's failed undo stops its parent before the refund": {
    main: [undoable("charge"), invoke("ship", { undo: UNDO })],
    children: { ship: SHIP_SAGA },
    faults: { "undo pack": ["decline"] },
    script: [...CANCEL_AT_PICKUP, ends(stopped(/child/)), inChild("ship", RETRY)],
    log: ["charge", "pack", "undo pack (declined)", "(stopped)", "undo pack", "undo charge"],
    outcome: CANCELLED,
  },
  "a submitted child continues after a rollback": {
    main: [undoable("charge"), submit("audit"), event("approval")],
    children: { audit: [event("go"), step("audit")] },
    script: [
      ...cancelAt("approval"),
      ends(CANCELLED),
      inChild("audit", send("go")),
      requested("audit"),
    ],
    log: ["charge", "undo charge", "(cancelled)", "audit"],
    outcome: CANCELLED,
  },
};
