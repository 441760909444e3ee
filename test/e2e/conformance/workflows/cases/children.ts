// Rule 4: a child is its type and key, which is its data by default. It is never replaced or dropped.
import {
  CANCEL,
  type Case,
  type Cases,
  change,
  completed,
  dead,
  deployAt,
  done,
  ends,
  inChild,
  kill,
  requested,
  RETRY,
  send,
  stopped,
  waiting,
} from "../case.js";
import {
  attempt,
  call,
  CHILDREN,
  CLOCK,
  each,
  event,
  FAIL_ONCE,
  invoke,
  list,
  loop,
  mail,
  parallel,
  type Program,
  read,
  set,
  sleep,
  step,
  submit,
  value,
} from "../program.js";

const MAIL_ROWS = loop(read("rows"), mail("{item}"));
const PAY = { pay: step("charge") };
const UNSTORABLE = step("charge", { does: { op: "unstorable" } });

/** The rows change from a and b while the task waits. */
function withChangedRows(submissions: Program, rows: string[]) {
  return {
    main: [submissions, event("go"), CHILDREN],
    world: { rows: ["a", "b"] },
    script: [waiting("go"), change("rows", rows), send("go")],
    log: [],
    mails: ["mail a", "mail b"],
  } satisfies Case;
}
const THREE_MAILS = { mails: ["mail a", "mail b", "mail c"], outcome: completed("3/3") };

export const CHILD_CASES: Cases = {
  "two children with the same data are two children, once": {
    main: [mail("a"), mail("a"), FAIL_ONCE, CHILDREN],
    log: [],
    mails: ["mail a", "mail a"],
    outcome: completed("2/2"),
  },
  "two submissions with the same key are one child": {
    main: [mail("a", { key: "k" }), mail("a", { key: "k" }), CHILDREN],
    log: [],
    mails: ["mail a"],
    outcome: completed("1/1"),
  },
  "children without keys can change their order": {
    ...withChangedRows(MAIL_ROWS, ["b", "a"]),
    outcome: completed("2/2"),
  },
  "a child without a key can be appended": {
    ...withChangedRows(MAIL_ROWS, ["a", "b", "c"]),
    ...THREE_MAILS,
  },
  "a child without a key cannot take the place of another": {
    ...withChangedRows(MAIL_ROWS, ["a", "c"]),
    outcome: stopped(/\bkey\b.*taskmesh resolve/s),
  },
  "a child without a key can come first in a batch that has all the others": {
    ...withChangedRows(parallel(read("rows"), mail("{item}")), ["c", "a", "b"]),
    ...THREE_MAILS,
  },
  "a keyed child that a replay omits is still awaited": {
    ...withChangedRows(loop(read("rows"), mail("{item}", { key: "{item}" })), ["c"]),
    ...THREE_MAILS,
  },
  "a keyed child keeps its first data": {
    ...withChangedRows(loop(read("rows"), mail("{item}", { key: "k" })), ["c"]),
    mails: ["mail a"],
    outcome: completed("1/1"),
  },
  "the children of each need no keys": {
    ...withChangedRows(each("rows", read("rows"), mail("{item}")), ["c", "b"]),
    ...THREE_MAILS,
  },
  "a timestamp in a child's data stops the task": {
    main: [set("at", CLOCK), submit("pay", { item: "{at}" }), CHILDREN, sleep("nap", 10)],
    children: { pay: [] },
    log: [],
    outcome: stopped(/\bkey\b/),
  },
  "a timestamp in an invoked child's data does not start it twice": {
    main: [set("at", CLOCK), invoke("pay", { item: "{at}" }), sleep("nap", 10)],
    children: PAY,
    log: ["charge"],
    outcome: stopped(/\bkey\b/),
  },
  "a keyed invocation can have a timestamp": {
    main: [set("at", CLOCK), invoke("pay", { item: "{at}", key: "k" }), sleep("nap", 10)],
    children: PAY,
    log: ["charge"],
  },
  "a deploy can give existing children keys": {
    main: [mail("a"), event("go"), CHILDREN],
    deploys: [{ main: [mail("a", { key: "a" }), event("go"), CHILDREN] }],
    script: deployAt("go"),
    log: [],
    mails: ["mail a"],
    outcome: completed("1/1"),
  },
  "a step that is tried again submits its children once": {
    main: [step("outer", { does: [mail("a"), mail("a"), call("finish")] }), CHILDREN],
    faults: { finish: ["hold", "refuse"] },
    script: [requested("finish"), kill()],
    log: ["finish", "finish (refused)", "finish (repeated)"],
    mails: ["mail a", "mail a"],
    outcome: completed("2/2"),
  },
  "a child of a committed step is not missed when a replay skips the step": {
    main: [
      step("outer", { does: [mail("a"), value(null)] }),
      sleep("nap", 10),
      mail("b"),
      CHILDREN,
    ],
    log: [],
    mails: ["mail a", "mail b"],
    outcome: completed("2/2"),
  },

  "invoke returns the child's result, also in a replay": {
    main: [set("paid", loop(list(1, 2), invoke("pay"))), FAIL_ONCE, value("{paid}")],
    children: PAY,
    log: ["charge", "charge"],
    outcome: completed(["charge@1", "charge@2"]),
  },
  "parallel invocations get their own results": {
    main: parallel(list("a", "b", "c"), invoke("mail", { item: "{item}" })),
    log: [],
    mails: ["mail a", "mail b", "mail c"],
    outcome: completed(["mail a@1", "mail b@1", "mail c@1"]),
  },
  "a dead child is a ChildFailedError, also in a replay": {
    main: [attempt(invoke("pay"), step("invoice")), sleep("nap", 10), value("{error}")],
    children: PAY,
    faults: { charge: ["decline"] },
    log: ["charge (declined)", "invoice"],
    outcome: completed("ChildFailedError"),
  },
  "a cancelled child makes its parent dead, and a retry continues it": {
    main: invoke("pay"),
    children: { pay: [step("charge"), event("confirmation")] },
    script: [
      inChild("pay", waiting("confirmation")),
      inChild("pay", CANCEL),
      ends(dead(/cancelled/)),
      RETRY,
      inChild("pay", waiting("confirmation")),
      inChild("pay", send("confirmation")),
    ],
    log: ["charge", "(dead)"],
    outcome: completed("yes"),
  },
  "an invocation returns the result of a shared child, also in a replay": {
    main: [
      invoke("other"),
      step("ask"),
      set("paid", invoke("pay", { uniqueKey: "u" })),
      sleep("nap", 10),
      value("{paid}"),
    ],
    children: {
      other: [submit("pay", { uniqueKey: "u" }), value(null)],
      pay: [event("go"), step("charge")],
    },
    script: [requested("ask"), waiting("children"), inChild("pay", send("go"))],
    log: ["ask", "charge"],
    outcome: completed("charge@1"),
  },
  "a wait lists the outcomes in the order of submission": {
    main: [mail("a"), mail("b"), { op: "children", listsStatuses: true }],
    faults: { "mail a": ["decline"] },
    log: [],
    mails: ["mail a (declined)", "mail b"],
    outcome: completed(["dead", "completed"]),
  },
  "a wait covers descendants on request": {
    main: [submit("page"), { op: "children", descendants: true }],
    children: { page: submit("last"), last: [sleep("nap", 200), step("import")] },
    log: ["import"],
    outcome: completed("2/2"),
  },
  "a wait keeps its counts after a dead child was retried": {
    main: [mail("a"), set("counts", CHILDREN), event("go"), value("{counts}")],
    faults: { "mail a": ["decline"] },
    script: [waiting("go"), inChild("mail", RETRY), inChild("mail", ends(completed())), send("go")],
    log: ["(completed)"],
    mails: ["mail a (declined)", "mail a"],
    outcome: completed("0/1"),
  },
  "a child that a deploy adds before a finished wait is awaited": {
    main: [mail("a"), set("counts", CHILDREN), event("go"), value("{counts}")],
    deploys: [
      { main: [mail("a"), mail("b"), set("counts", CHILDREN), event("go"), value("{counts}")] },
    ],
    script: deployAt("go"),
    log: [],
    mails: ["mail a", "mail b"],
    outcome: completed("2/2"),
  },
  "a stopped child stops a parent that waits for its children": {
    main: [submit("pay"), attempt(CHILDREN, step("fallback"))],
    children: { pay: UNSTORABLE },
    script: [ends(stopped(/child/)), inChild("pay", done("paid"))],
    log: ["(stopped)"],
    outcome: completed("1/1"),
  },
  "a stopped grandchild stops its ancestors, and resolving it continues them": {
    main: attempt(invoke("middle"), step("fallback")),
    children: { middle: invoke("pay"), pay: UNSTORABLE },
    script: [ends(stopped(/child/)), inChild("pay", done("paid"))],
    log: ["(stopped)"],
    outcome: completed("paid"),
  },
};
