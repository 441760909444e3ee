// Rule 3: code that repeats a name, or has several calls open, awaits only `ctx`. Also races and events.
import {
  ASYNC_SDKS,
  type Cases,
  completed,
  DEPLOY,
  ends,
  release,
  requested,
  RETRY,
  send,
  stopped,
  waiting,
} from "../case.js";
import {
  all,
  attempt,
  CHILDREN,
  DAY_MS,
  each,
  event,
  failOnceAt,
  harmless,
  invoke,
  IO,
  list,
  loop,
  mail,
  NOW,
  parallel,
  patched,
  race,
  read,
  set,
  sleep,
  step,
  SUSPENDING_MS,
  undoable,
  value,
} from "../program.js";

const SEND = step("send", { does: "send {item}" });
const SEND_BOTH = loop(list("a", "b"), SEND);
const BREAKS_RULE = stopped(/ctx/);

export const TURNS: Cases = {
  "a name can be repeated if only ctx is awaited": {
    main: loop(step("rows", { does: read("rows") }), [SEND, sleep("nap", 10), failOnceAt("b")]),
    world: { rows: ["a", "b", "c"] },
    log: ["send a", "send b", "send c"],
  },
  "a name cannot be repeated after another await, whatever catch does": {
    only: ASYNC_SDKS,
    main: attempt(loop(list("a", "b"), [SEND, IO]), step("fallback")),
    log: ["send a"],
    outcome: BREAKS_RULE,
  },
  "a name can be repeated after an await in a wrapper around the workflow": {
    main: invoke("wrapped"),
    children: { wrapped: [SEND_BOTH, sleep("nap", 10)] },
    log: ["send a", "send b"],
  },
  "ctx.now does not hide another await": {
    only: ASYNC_SDKS,
    main: [IO, NOW, SEND_BOTH],
    log: ["send a"],
    outcome: BREAKS_RULE,
  },
  "a name can be repeated after the results of children were read": {
    main: [mail("a"), { op: "children", listsStatuses: true }, SEND_BOTH, sleep("nap", 10)],
    log: ["send a", "send b"],
    mails: ["mail a"],
  },
  "a sleep cannot be repeated after another await": {
    only: ASYNC_SDKS,
    main: loop(list("a", "b"), [IO, sleep("poll", 10)]),
    log: [],
    outcome: stopped(/poll/),
  },
  "calls cannot overlap after another await": {
    main: [IO, step("a"), all(step("b"), step("c"))],
    log: ["a"],
    optional: ["b"],
    outcome: BREAKS_RULE,
  },
  "a task that broke the rule continues after a deploy and a retry": {
    only: ASYNC_SDKS,
    main: [IO, SEND_BOTH],
    deploys: [{ main: [step("read", { does: IO }), SEND_BOTH] }],
    script: [ends(BREAKS_RULE), DEPLOY, RETRY],
    log: ["send a", "(stopped)", "send b"],
  },
  "breaking the rule starts no rollback": {
    only: ASYNC_SDKS,
    main: [undoable("charge"), IO, loop(list("a", "b"), harmless("send", { does: "send {item}" }))],
    log: ["charge", "send a"],
    outcome: BREAKS_RULE,
  },
  "a branch that awaits I/O next to a wait stops instead of being dropped": {
    main: all(event("reply"), [IO, step("ask")]),
    log: [],
    outcome: BREAKS_RULE,
  },
  "a wait that races a native timer stops": {
    only: ["typescript"],
    main: [race(event("approval"), { op: "timer", ms: 500 }), step("refund")],
    log: [],
    outcome: BREAKS_RULE,
  },
  "submissions, the time and waits for children are exempt": {
    main: loop(list("a", "b"), [IO, NOW, mail("{item}"), IO, CHILDREN]),
    log: [],
    mails: ["mail a", "mail b"],
    outcome: completed(["1/1", "2/2"]),
  },
  "patched is exempt": {
    main: loop(list("a", "b"), [IO, patched("new")]),
    log: [],
    outcome: completed([true, true]),
  },
  "keyed submissions can overlap after another await": {
    main: [parallel(read("rows"), mail("{item}", { key: "{item}" })), CHILDREN],
    world: { rows: ["a", "b"] },
    log: [],
    mails: ["mail a", "mail b"],
    outcome: completed("2/2"),
  },

  "concurrent items can await anything between distinct names": {
    main: each(
      "rows",
      read("rows"),
      [IO, SEND, IO, sleep("nap", 10), IO, step("mark", { does: "mark {item}" })],
      2,
    ),
    world: { rows: ["a", "b"] },
    log: [["send a", "mark a", "send b", "mark b"]],
  },
  "an item cannot repeat a name after another await": {
    only: ASYNC_SDKS,
    main: each("rows", list("x"), [IO, SEND_BOTH]),
    log: ["send a"],
    outcome: BREAKS_RULE,
  },
  "an item's await does not affect the enclosing scope": {
    main: [each("rows", list("x"), [step("mark"), IO]), SEND_BOTH, sleep("nap", 10)],
    log: ["mark", "send a", "send b"],
  },
  "an await in the enclosing scope does not affect an item": {
    main: [IO, each("rows", list("x"), [SEND_BOTH, sleep("nap", 10)])],
    log: ["send a", "send b"],
  },
  "inner steps with distinct names can overlap after another await": {
    main: step("outer", { does: [IO, all(step("a"), step("b"))] }),
    log: [["a", "b"]],
  },
  "an inner step cannot be repeated after another await": {
    only: ASYNC_SDKS,
    main: step("outer", { does: [IO, SEND_BOTH] }),
    log: ["send a"],
    outcome: stopped(/send/),
  },
  "an inner step cannot be repeated in parallel": {
    main: step("outer", { does: parallel(list("a", "b"), SEND) }),
    log: [],
    optional: ["send a"],
    outcome: stopped(/send/),
  },

  "parallel branches that share a name keep their results in a replay": {
    main: [
      set("sent", parallel(list("a", "b"), [step("fetch {item}"), SEND])),
      sleep("nap", 10),
      value("{sent}"),
    ],
    faults: { "fetch a": ["hold"] },
    script: [requested("fetch a"), requested("send b"), release("fetch a")],
    log: [["fetch a", "fetch b", "send b"], "send a"],
    outcome: completed(["send a@1", "send b@1"]),
  },
  "a race keeps its winner after the loser's event has arrived": {
    main: [set("winner", race(event("a"), event("b"))), event("end"), value("{winner}")],
    script: [waiting("b"), send("b", "b"), waiting("end"), send("a", "a"), send("end")],
    log: [],
    outcome: completed("b"),
  },
  "of two early events, the first wins": {
    main: [event("start"), race(event("a"), event("b"))],
    script: [send("b", "b"), send("a", "a"), send("start")],
    log: [],
    outcome: completed("b"),
  },
  "a race keeps its winner after the losing sleep is over": {
    main: [
      event("start"),
      set("winner", race(sleep("deadline", 500), event("approval"))),
      sleep("delivery", 600),
      value("{winner}"),
    ],
    script: [send("approval"), send("start")],
    log: [],
    outcome: completed("yes"),
  },
  "a sleep beats a step, which keeps running, also in a replay": {
    main: [
      set("winner", race(step("slow"), sleep("limit", 50))),
      step("next"),
      event("end"),
      value(["{winner}"]),
    ],
    faults: { slow: ["hold"] },
    script: [requested("slow"), requested("next"), release("slow"), waiting("end"), send("end")],
    log: [["slow", "next"]],
    outcome: completed([null]),
  },
  "a step that beats a long sleep does not leave the task waiting": {
    main: race(sleep("limit", DAY_MS), step("work")),
    log: ["work"],
    outcome: completed("work@1"),
  },
  "an event and a child arrive while a step runs": {
    main: all(step("slow"), [event("go"), invoke("pay"), step("next")]),
    children: { pay: step("charge") },
    faults: { slow: ["hold"] },
    script: [requested("slow"), send("go"), requested("next"), release("slow")],
    log: ["slow", "charge", "next"],
  },
  "a wait that has lost a race consumes no event": {
    main: [race(event("message"), sleep("idle", 10)), event("go"), event("message")],
    script: [waiting("go"), send("message", "hello"), send("go")],
    log: [],
    outcome: completed("hello"),
  },
  "two waits for one event that start together get an event each": {
    main: all(event("vote"), event("vote")),
    script: [waiting("vote"), send("vote", "first", "1"), send("vote", "second", "2")],
    log: [],
    outcome: completed(["first", "second"]),
  },
  "a second wait for an event that is still awaited stops": {
    main: all(event("vote"), [step("ask"), event("vote")]),
    log: ["ask"],
    outcome: stopped(/vote/),
  },
  "an event that is too late for a wait goes to the next": {
    main: [
      set("first", event("message", 10)),
      event("go"),
      set("second", event("message")),
      value(["{first}", "{second}"]),
    ],
    script: [waiting("go"), send("message", "late"), send("go")],
    log: [],
    outcome: completed([null, "late"]),
  },

  "asyncio.wait_for returns an event that is in time": {
    main: { op: "waitFor", ms: DAY_MS, body: event("approval") },
    script: [waiting("approval"), send("approval")],
    log: [],
    outcome: completed("yes"),
  },
  "asyncio.wait_for times out while the task is suspended, also in a replay": {
    main: [
      set("first", { op: "waitFor", ms: SUSPENDING_MS, body: event("approval") }),
      step("escalate"),
      event("go"),
      set("second", event("approval")),
      value(["{first}", "{second}"]),
    ],
    script: [waiting("go"), send("approval"), send("go")],
    log: ["escalate"],
    notBeforeMs: { escalate: SUSPENDING_MS },
    outcome: completed([null, "yes"]),
  },
  "asyncio.sleep can race a wait": {
    only: ["python-async"],
    main: [race(event("approval"), { op: "timer", ms: 500 }), step("refund"), sleep("nap", 10)],
    log: ["refund"],
    notBeforeMs: { refund: 500 },
  },
};
