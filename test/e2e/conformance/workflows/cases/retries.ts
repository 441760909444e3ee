// Rules 9 and 10: which failures a retry repeats, and when a key changes.
import {
  type Action,
  cancelAt,
  CANCELLED,
  type Case,
  type Cases,
  change,
  completed,
  dead,
  DEPLOY,
  done,
  ends,
  kill,
  notDone,
  rejected,
  requested,
  RETRY,
  RETRY_FAILED,
  retryFrom,
  send,
  stopped,
  thrice,
} from "../case.js";
import {
  all,
  attempt,
  call,
  CHILDREN,
  die,
  each,
  event,
  harmless,
  invoke,
  list,
  mail,
  NOW,
  parallel,
  read,
  RETHROW,
  set,
  step,
  UNDO,
  undoable,
  value,
  when,
} from "../program.js";
import type { Fault } from "../provider.js";

const SEND = step("send", { does: "send {item}" });
const COMPENSATED = [
  step("book"),
  attempt(step("charge"), [step("cancel"), RETHROW]),
  step("confirm"),
];
const DECLINED = dead(/charge was declined/);
const NEWSLETTER = [
  mail("a"),
  mail("b"),
  when(CHILDREN, "2/2", step("report"), die("some have failed")),
];

/** A retry from `lookup` gives a keyed child other data. */
function withChangedChild(remedy: Action, mails: string[], result: string): Case {
  return {
    main: [
      set("to", step("lookup", { does: read("address") })),
      set("sent", invoke("mail", { item: "{to}", key: "k" })),
      step("confirm"),
      value("{sent}"),
    ],
    world: { address: "typo" },
    faults: { confirm: ["decline"] },
    script: [
      ends(dead(/confirm/)),
      change("address", "fixed"),
      retryFrom("lookup"),
      ends(stopped(/child/)),
      remedy,
    ],
    log: ["confirm (declined)", "(dead)", "(stopped)", "confirm"],
    mails,
    outcome: completed(result),
  };
}

export const RETRIES: Cases = {
  "a retry gives an uncaught failure new attempts, with the same key": {
    main: [step("book"), step("charge")],
    faults: { charge: ["lose", "refuse", "refuse", "refuse", "refuse"] },
    script: [ends(dead(/charge was refused/)), RETRY],
    log: [
      ...["book", "charge", "charge (refused)", "charge (refused)", "(dead)"],
      ...["charge (refused)", "charge (refused)", "charge (repeated)"],
    ],
  },
  "a retry keeps a fallback": {
    main: [attempt(step("card"), step("invoice")), step("ship")],
    faults: { card: ["decline"], ship: ["decline"] },
    script: [ends(dead(/ship/)), RETRY_FAILED],
    log: ["card (declined)", "invoice", "ship (declined)", "(dead)", "ship"],
  },
  "a retry does not pass a compensation, and names the step to retry from": {
    main: COMPENSATED,
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), rejected(RETRY, /--from-step '?charge/), retryFrom("book")],
    log: ["book", "charge (declined)", "cancel", "(dead)", "book", "charge", "confirm"],
  },
  "a retry does not pass a cleanup": {
    main: [step("create"), { op: "try", body: step("charge"), finally: step("destroy") }],
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), rejected(RETRY_FAILED, /--from-step/)],
    log: ["create", "charge (declined)", "destroy", "(dead)"],
    outcome: DECLINED,
  },
  "a retry does not pass a child that has seen the failure": {
    main: attempt(step("charge"), [mail("alert"), RETHROW]),
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), rejected(RETRY, /--from-step/)],
    log: ["charge (declined)", "(dead)"],
    mails: ["mail alert"],
    outcome: DECLINED,
  },
  "a retry continues a compensation that has failed": {
    main: COMPENSATED,
    faults: { charge: ["decline"], cancel: ["decline"] },
    script: [ends(dead(/cancel was declined/)), RETRY],
    log: ["book", "charge (declined)", "cancel (declined)", "(dead)", "cancel"],
    outcome: DECLINED,
  },
  "a retry repeats a failure that only the clock has followed": {
    main: attempt(step("charge"), [NOW, die("gave up")]),
    faults: { charge: ["decline"] },
    script: [ends(dead(/gave up/)), RETRY],
    log: ["charge (declined)", "(dead)", "charge"],
  },
  "a retry repeats every parallel failure": {
    main: all(step("a"), step("b"), step("c")),
    faults: { a: ["decline"], b: ["decline"] },
    script: [ends(dead(/declined/)), RETRY],
    log: [["a (declined)", "b (declined)", "c"], "(dead)", ["a", "b"]],
  },
  "a retry repeats the failed items of each, which other items have not seen": {
    main: [each("rows", list("a", "b", "c"), SEND), step("report")],
    faults: { "send a": ["decline"], "send b": ["decline"] },
    script: [ends(dead(/send a/)), RETRY],
    log: [
      "send a (declined)",
      "send b (declined)",
      "send c",
      "(dead)",
      "send a",
      "send b",
      "report",
    ],
  },
  "a call after each has seen the failures of its items": {
    main: attempt(each("rows", list("a", "b"), SEND), [step("alert"), RETHROW]),
    faults: { "send a": ["decline"] },
    script: [ends(dead(/send a/)), rejected(RETRY, /--from-step '?rows\/a\/send/)],
    log: ["send a (declined)", "send b", "alert", "(dead)"],
    outcome: dead(/send a/),
  },
  "a retry repeats a failed inner step, and keeps the others": {
    main: step("outer", { does: [step("book"), step("charge")] }),
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), RETRY],
    log: ["book", "charge (declined)", "(dead)", "charge"],
  },
  "a retry continues a dead invoked child, with its steps and keys": {
    main: invoke("pay"),
    children: { pay: [step("book"), step("charge", { maxAttempts: 1 })] },
    faults: { charge: ["lose"] },
    script: [ends(dead(/charge got no response/)), RETRY],
    log: ["book", "charge", "(dead)", "charge (repeated)"],
    outcome: completed("charge@1"),
  },
  "only --failed retries the dead children of a wait": {
    main: NEWSLETTER,
    faults: { "mail b": ["decline"] },
    script: [ends(dead(/some/)), RETRY, ends(dead(/some/)), RETRY_FAILED],
    log: ["(dead)", "(dead)", "report"],
    mails: ["mail a", "mail b (declined)", "mail b"],
  },
  "--failed leaves dead children that the parent has reported": {
    main: [
      mail("a"),
      set("counts", CHILDREN),
      step("report", { does: "report {counts}" }),
      step("close"),
    ],
    faults: { "mail a": ["decline"], close: ["decline"] },
    script: [ends(dead(/close/)), RETRY_FAILED],
    log: ["report 0/1", "close (declined)", "(dead)", "close"],
    mails: ["mail a (declined)"],
  },
  "--failed retries the dead children of a task that has not waited": {
    main: [mail("a"), step("close")],
    faults: { "mail a": ["decline"], close: ["decline"] },
    script: [ends(dead(/close/)), RETRY_FAILED],
    log: ["close (declined)", "(dead)", "close"],
    mails: ["mail a (declined)", "mail a"],
  },
  "a retry continues a cancelled task": {
    main: [step("book"), event("go"), step("charge")],
    script: [...cancelAt("go"), ends(CANCELLED), RETRY, send("go")],
    log: ["book", "(cancelled)", "charge"],
  },
  "only a stopped task can be resolved": {
    main: step("charge"),
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), rejected(done("paid", "charge"), /stopped/)],
    log: ["charge (declined)", "(dead)"],
    outcome: DECLINED,
  },

  "a key survives a kill, a deploy and a retry": {
    main: [step("book"), step("charge")],
    deploys: [{ main: [step("quote"), step("charge"), step("book")] }],
    faults: { charge: ["hold", ...thrice<Fault>("refuse")] },
    script: [requested("charge"), kill(DEPLOY), ends(dead(/charge/)), RETRY_FAILED],
    log: ["book", "charge", "quote", ...thrice("charge (refused)"), "(dead)", "charge (repeated)"],
  },
  "undone steps get new keys after each rollback, and others keep their results": {
    main: [step("quote"), undoable("charge"), harmless("receipt"), undoable("ship")],
    faults: { ship: ["decline", "decline"] },
    script: [ends(dead(/ship/)), RETRY, ends(dead(/ship/)), RETRY],
    log: [
      ...["quote", "charge", "receipt", "ship (declined)", "undo charge", "(dead)"],
      ...["charge", "ship (declined)", "undo charge", "(dead)", "charge", "ship"],
    ],
  },
  "parallel branches that share a name do not swap it after a rollback": {
    main: parallel(list("a", "b"), [
      undoable("charge {item}", {
        does: [when(read("slow {item}"), true, { op: "timer", ms: 2_000 }), call("charge {item}")],
      }),
      harmless("send", { does: "send {item}" }),
    ]),
    world: { "slow b": true },
    faults: { "send b": ["decline"] },
    script: [ends(dead(/send b/)), change("slow a", true), change("slow b", false), RETRY],
    log: ["send a", "send b (declined)", "(dead)"],
    optional: ["charge a", "charge b", "undo charge a", "undo charge b"],
    outcome: stopped(/send.*each/s),
  },
  "a failed step keeps its key through a rollback": {
    main: [undoable("charge"), harmless("receipt", { maxAttempts: 1 })],
    faults: { receipt: ["lose"] },
    script: [ends(dead(/receipt/)), RETRY],
    log: ["charge", "receipt", "undo charge", "(dead)", "charge", "receipt (repeated)"],
  },
  "the inner steps of an undone step run again, with new keys": {
    main: [undoable("pay", { does: step("charge") }), undoable("ship")],
    faults: { ship: ["decline"] },
    script: [ends(dead(/ship/)), RETRY],
    log: ["charge", "ship (declined)", "undo charge", "(dead)", "charge", "ship"],
  },
  ...Object.fromEntries(
    [{}, { key: "payment" }].map((key): [string, Case] => [
      `an undone invocation starts a new child, with the new data (${JSON.stringify(key)})`,
      {
        main: [
          set("stock", undoable("reserve")),
          invoke("pay", { item: "{stock}", undo: UNDO, ...key }),
          undoable("ship"),
        ],
        children: { pay: [step("note", { does: "note {item}" }), step("charge")] },
        faults: { ship: ["decline"] },
        script: [ends(dead(/ship/)), RETRY],
        log: [
          ...[
            "reserve",
            "note reserve@1",
            "charge",
            "ship (declined)",
            "undo charge",
            "undo reserve",
          ],
          ...["(dead)", "reserve", "note reserve@2", "charge", "ship"],
        ],
      },
    ]),
  ),
  "a step that is resolved as not done gets a new key": {
    main: step("charge", { does: [call("charge"), { op: "unstorable" }] }),
    deploys: [{ main: step("charge") }],
    script: [ends(stopped(/charge/)), DEPLOY, notDone()],
    log: ["charge", "(stopped)", "charge"],
  },
  "--from-step gives that step and later ones new keys, and keeps the events": {
    main: [step("quote"), step("book"), event("go"), step("charge", { maxAttempts: 1 })],
    faults: { charge: ["lose"] },
    script: [send("go"), ends(dead(/charge/)), retryFrom("book")],
    log: ["quote", "book", "charge", "(dead)", "book", "charge"],
  },
  "--from-step repeats the inner steps of its step": {
    main: [step("outer", { does: step("book") }), step("charge")],
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), retryFrom("outer")],
    log: ["book", "charge (declined)", "(dead)", "book", "charge"],
  },
  "--from-step keeps a child whose data is unchanged": {
    main: [step("book"), mail("a"), invoke("mail", { item: "b" }), step("charge")],
    faults: { charge: ["decline"] },
    script: [ends(DECLINED), retryFrom("book")],
    log: ["book", "charge (declined)", "(dead)", "book", "charge"],
    mails: ["mail a", "mail b"],
  },
  "--from-step stops at a changed child, which an operator keeps": withChangedChild(
    done(),
    ["mail typo"],
    "mail typo@1",
  ),
  "--from-step stops at a changed child, which an operator replaces": withChangedChild(
    notDone(),
    ["mail typo", "mail fixed"],
    "mail fixed@1",
  ),
  "--from-step is rejected while a rollback is unfinished": {
    main: [undoable("charge"), die("rejected")],
    faults: { "undo charge": ["decline"] },
    script: [ends(stopped(/undo:charge/)), rejected(retryFrom("charge"), /rollback/)],
    log: ["charge", "undo charge (declined)", "(stopped)"],
    outcome: stopped(/undo:charge/),
  },
};
