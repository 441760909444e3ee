// Rule 8: a deploy can change ordinary steps, but cannot put an undo or `final` before a task's position.
import {
  type Action,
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
  notDone,
  PYTHON_SDKS,
  RETRY,
  send,
  stopped,
  waiting,
} from "../case.js";
import {
  all,
  attempt,
  DAY_MS,
  die,
  each,
  event,
  FAIL_ONCE,
  final,
  harmless,
  invoke,
  list,
  loop,
  parallel,
  patched,
  type Program,
  set,
  sleep,
  step,
  UNDO,
  undoable,
  value,
  when,
} from "../program.js";

/** A deploy changes what comes before the wait at which the task is suspended. */
function redeployed(before: Program, after: Program, remedy: Action[] = []) {
  const version = (start: Program): Program => [start, event("go"), final("ship")];
  return {
    main: version(before),
    deploys: [{ main: version(after) }],
    script: [...deployAt("go"), ...remedy],
  } satisfies Partial<Case>;
}

const [A, B] = [step("a"), step("b")];
const SEND = step("send", { does: "send {item}" });
const INSURE = undoable("insure");
const GUARDED = when(patched("insurance"), true, INSURE);
const INSERTED = stopped(/insure.*patched.*taskmesh resolve/s);

const subscription = (extra: Program): Program =>
  loop(list(1, 2, 3), [
    undoable("charge", { does: "charge {item}" }),
    extra,
    when(value("{item}"), 2, event("go"), sleep("month", 10)),
  ]);

export const DEPLOYS: Cases = {
  "an added ordinary step runs": { ...redeployed(A, [B, A]), log: ["a", "b", "ship"] },
  'an added step that declares "none" runs': {
    ...redeployed(INSURE, [INSURE, harmless("note")]),
    log: ["insure", "note", "ship"],
  },
  "a removed step is passed": { ...redeployed([A, B], B), log: ["a", "b", "ship"] },
  "reordered steps keep their results": { ...redeployed([A, B], [B, A]), log: ["a", "b", "ship"] },
  "reordered steps with undos keep their results": {
    ...redeployed([undoable("charge"), INSURE], [INSURE, undoable("charge")]),
    log: ["charge", "insure", "ship"],
  },
  "a renamed ordinary step runs again": {
    ...redeployed(A, step("renamed", { does: "a" })),
    log: ["a", "a", "ship"],
  },
  "sequential steps can become parallel": {
    ...redeployed([A, B], all(B, A)),
    log: ["a", "b", "ship"],
  },
  "parallel steps can become sequential": {
    ...redeployed(all(A, B), [B, A]),
    log: [["a", "b"], "ship"],
  },
  "parallel branches that share a name do not swap it after a deploy": {
    ...redeployed(
      parallel(list("a", "b"), SEND),
      parallel(list("a", "b"), [when(value("{item}"), "a", event("later"), A), SEND]),
    ),
    log: [["send a", "send b"], "a"],
    outcome: stopped(/send.*each/s),
  },
  "an added sleep runs": {
    ...redeployed(A, [A, sleep("nap", 10)]),
    log: ["a", "ship"],
  },
  "a step with an undo can be added after the position": {
    main: [A, event("go")],
    deploys: [{ main: [B, A, event("go"), INSURE] }],
    script: deployAt("go"),
    log: ["a", "b", "insure"],
  },
  "a step with an undo before the position stops": {
    ...redeployed(A, [A, attempt(INSURE, step("fallback"))]),
    log: ["a"],
    outcome: INSERTED,
  },
  "a final step before the position stops": {
    ...redeployed(A, [final("insure"), A]),
    log: ["a"],
    outcome: INSERTED,
  },
  "an invocation with an undo before the position stops": {
    ...redeployed(A, [A, invoke("mail", { item: "a", undo: UNDO })]),
    log: ["a"],
    outcome: stopped(/patched/),
  },
  "a step with an undo in an item that has finished stops": {
    ...redeployed(each("rows", list("x"), A), each("rows", list("x"), [A, INSURE])),
    log: ["a"],
    outcome: INSERTED,
  },
  "a step with an undo runs in an item that has not passed it": {
    main: each("rows", list("x", "y"), [A, event("go {item}")]),
    deploys: [{ main: each("rows", list("x", "y"), [A, event("go {item}"), INSURE]) }],
    script: [...deployAt("go x"), send("go y")],
    log: ["a", "insure", "a", "insure"],
  },
  "an inserted step runs once it is resolved as not done": {
    ...redeployed(A, [A, INSURE], [ends(INSERTED), notDone()]),
    log: ["a", "(stopped)", "insure", "ship"],
  },
  "an inserted step is skipped once it is resolved as done": {
    ...redeployed(A, [A, INSURE], [ends(INSERTED), done("by hand")]),
    log: ["a", "(stopped)", "ship"],
  },
  "an inserted step is skipped once patched guards it": {
    main: [A, event("go")],
    deploys: [{ main: [A, INSURE, event("go")] }, { main: [A, GUARDED, event("go")] }],
    script: [...deployAt("go"), ends(INSERTED), DEPLOY, RETRY],
    log: ["a", "(stopped)"],
  },
  "a task whose position was removed continues once that is resolved as not done": {
    main: [A, event("go"), INSURE],
    deploys: [{ main: [A, INSURE, final("ship")] }],
    script: [...deployAt("go"), ends(INSERTED), notDone("go")],
    log: ["a", "(stopped)", "insure", "ship"],
  },

  "patched is false for a task that has passed it, in every replay": {
    main: [A, event("go")],
    deploys: [{ main: [A, GUARDED, event("go"), sleep("nap", 10), B] }],
    script: deployAt("go"),
    log: ["a", "b"],
  },
  "patched is true for a new task, in every replay": {
    main: [
      set("isNew", patched("first")),
      A,
      GUARDED,
      sleep("nap", 10),
      FAIL_ONCE,
      value("{isNew}"),
    ],
    log: ["a", "insure"],
    outcome: completed(true),
  },
  "patched skips only the iterations that have passed": {
    main: subscription([]),
    deploys: [{ main: subscription(GUARDED) }],
    script: deployAt("go"),
    log: ["charge 1", "charge 2", "charge 3", "insure"],
  },
  "a patched step is undone": {
    main: [A, event("go")],
    deploys: [{ main: [A, event("go"), GUARDED, event("end")] }],
    script: [...deployAt("go"), ...cancelAt("end")],
    log: ["a", "insure", "undo insure"],
    outcome: CANCELLED,
  },
  "patched is an error in a plain handler's first attempt": {
    handler: "plain",
    main: [GUARDED, A],
    log: [],
    outcome: dead(/workflow/),
  },

  "an added undo applies to a step that has completed": {
    main: [step("insure"), event("go")],
    deploys: [{ main: [INSURE, event("go"), die("rejected")] }],
    script: deployAt("go"),
    log: ["insure", "undo insure"],
    outcome: dead(/rejected/),
  },
  "an ordinary step that was added before an undo does not stop a rollback": {
    main: [INSURE, event("go")],
    deploys: [{ main: [A, INSURE, event("go"), sleep("nap", 10), die("rejected")] }],
    script: deployAt("go"),
    log: ["insure", "a", "undo insure"],
    outcome: dead(/rejected/),
  },
  "nor does one that was added between a rollback and its retry": {
    main: [INSURE, die("rejected")],
    deploys: [{ main: [A, INSURE, die("rejected")] }],
    script: [ends(dead(/rejected/)), DEPLOY, RETRY],
    log: ["insure", "undo insure", "(dead)", "a", "insure", "undo insure"],
    outcome: dead(/rejected/),
  },
  "an ordinary step that was added after an undo stops a rollback": {
    main: [INSURE, event("go")],
    deploys: [{ main: [INSURE, A, event("go"), sleep("nap", 10), die("rejected")] }],
    script: deployAt("go"),
    log: ["insure", "a"],
    outcome: stopped(/"a".*no undo/),
  },
  "a rollback runs an added ordinary step only on its way to an undo": {
    main: [INSURE, event("go")],
    deploys: [{ main: [A, INSURE, harmless("note"), event("go")] }],
    script: [waiting("go"), DEPLOY, CANCEL],
    log: ["insure", "a", "undo insure"],
    outcome: CANCELLED,
  },
  "a rollback stops if a deploy has dropped an undo": {
    main: [undoable("charge"), event("go")],
    deploys: [{ main: [step("charge"), event("go")] }, { main: [harmless("charge"), event("go")] }],
    script: [waiting("go"), DEPLOY, CANCEL, ends(stopped(/undo of step "charge"/)), DEPLOY, RETRY],
    log: ["charge", "(stopped)"],
    outcome: CANCELLED,
  },
  "a rollback stops if a step with an undo was removed": {
    main: [undoable("charge"), INSURE, event("go")],
    deploys: [{ main: [undoable("charge"), event("go")] }],
    script: [waiting("go"), DEPLOY, CANCEL, ends(stopped(/undo:insure/)), done()],
    log: ["charge", "insure", "(stopped)", "undo charge"],
    outcome: CANCELLED,
  },
  "a sleep keeps its wake time when a deploy changes its duration": {
    main: [A, sleep("nap", 5_000), B],
    deploys: [{ main: [A, sleep("nap", DAY_MS), B] }],
    script: [waiting("nap"), DEPLOY],
    log: ["a", "b"],
    notBeforeMs: { b: 5_000 },
  },
  "more attempts do not repeat a step whose error was caught": {
    ...redeployed(
      attempt(step("a", { maxAttempts: 1 }), B),
      attempt(step("a", { maxAttempts: 5 }), B),
    ),
    faults: { a: ["refuse"] },
    log: ["a (refused)", "b", "ship"],
  },
  "Python stops if a deploy shifts the arguments of a repeated name": {
    only: PYTHON_SDKS,
    ...redeployed(loop(list("a", "b"), SEND), loop(list("new", "a", "b"), SEND)),
    log: ["send a", "send b"],
    outcome: stopped(/send/),
  },
};
