// The patterns of the guides and recipes, and the same with a fault at each of their requests.
import { type Case, type Cases, dead, kill, release, requested, send, waiting } from "../case.js";
import {
  attempt,
  CHILDREN,
  DAY_MS,
  die,
  each,
  event,
  invoke,
  list,
  loop,
  mail,
  type Program,
  race,
  read,
  set,
  sleep,
  step,
  SUSPENDING_MS,
  undoable,
  until,
  value,
  when,
} from "../program.js";
import type { Fault } from "../provider.js";

const ORDER = [
  undoable("reserve"),
  undoable("charge"),
  when(event("approval", DAY_MS), true, undoable("ship"), die("the order was not approved")),
];

const chat = (next: Program): Program =>
  until("bye", [
    set("text", next),
    when(value("{text}"), "bye", [], step("reply", { does: "reply {text}" })),
    value("{text}"),
  ]);
const MESSAGES = ["one", "two", "one", "bye"].map((text) => send("message", text, text));
const CHAT = { script: [waiting("message"), ...MESSAGES], log: ["reply one", "reply two"] };

const ROWS = { world: { rows: ["a", "b"] }, mails: ["mail a", "mail b"] };

/** The log of each has a fixed order, and its script works whenever the requests are made. */
export const PATTERNS: Cases = {
  order: { main: ORDER, script: [send("approval", true)], log: ["reserve", "charge", "ship"] },
  "rejected order": {
    main: ORDER,
    script: [send("approval", false)],
    log: ["reserve", "charge", "undo charge", "undo reserve"],
    outcome: dead(/not approved/),
  },
  "approval that times out": {
    main: [step("ask"), when(event("approval", 100), null, step("refund"), step("ship"))],
    log: ["ask", "refund"],
  },
  cleanup: {
    main: [
      step("create"),
      { op: "try", body: [sleep("boot", 100), step("build")], finally: step("destroy") },
    ],
    log: ["create", "build", "destroy"],
  },
  fallback: {
    main: [attempt(step("card"), step("invoice")), step("ship")],
    faults: { card: ["decline"] },
    log: ["card (declined)", "invoice", "ship"],
  },
  "drip campaign": {
    main: loop(list("welcome", "tips", "offer"), [
      step("send", { does: "{item}" }),
      sleep("pause", 100),
    ]),
    log: ["welcome", "tips", "offer"],
  },
  polling: {
    main: [until("poll@3", [sleep("pause", 10), step("poll")]), step("download")],
    log: ["poll", "poll", "poll", "download"],
  },
  list: {
    main: each(
      "welcome",
      step("users", { does: read("rows") }),
      step("send", { does: "send {item}" }),
    ),
    world: ROWS.world,
    log: ["send a", "send b"],
  },
  dispatcher: {
    ...ROWS,
    main: loop(read("rows"), [mail("{item}", { key: "{item}" }), step("mark {item}")]),
    log: ["mark a", "mark b"],
  },
  "fan-out": {
    ...ROWS,
    main: [
      loop(step("rows", { does: read("rows") }), mail("{item}", { key: "{item}" })),
      set("counts", CHILDREN),
      step("report", { does: "report {counts}" }),
    ],
    log: ["report 2/2"],
  },
  "nested steps and a child": {
    main: [
      step("pay", { does: [step("authorize"), step("capture")] }),
      invoke("ship"),
      step("close"),
    ],
    children: { ship: [step("pack"), step("ship")] },
    log: ["authorize", "capture", "pack", "ship", "close"],
  },
  chat: { main: chat(event("message", DAY_MS)), ...CHAT },
  "chat with a race": { main: chat(race(event("message"), sleep("idle", DAY_MS))), ...CHAT },
  "chat with wait_for": {
    main: chat({ op: "waitFor", ms: DAY_MS, body: event("message") }),
    ...CHAT,
  },
};

export const REMINDERS: Cases = {
  "reminders until an approval": {
    main: [
      { op: "start", name: "approval", body: event("approval") },
      until(
        "yes",
        when(
          race({ op: "join", name: "approval" }, sleep("day", 500)),
          "yes",
          value("yes"),
          step("remind"),
        ),
      ),
    ],
    faults: { remind: ["hold"] },
    script: [requested("remind"), send("approval"), release("remind")],
    log: ["remind"],
  },
};

/** The actions that take effect. */
function effectsOf({ log, mails = [] }: Case): string[] {
  return [...new Set([...log.flat(), ...mails])].filter((entry) => !entry.endsWith(")"));
}

/** The first request of each action has the fault, and so is repeated. Nothing else is. */
function withFault(spec: Case, fault: Fault, actions: readonly string[]): Case {
  const repeat = (entries: readonly string[]): string[] =>
    entries.flatMap((entry, index) =>
      actions.includes(entry) && entries.indexOf(entry) === index
        ? [entry, `${entry} (repeated)`]
        : [entry],
    );
  return {
    ...spec,
    faults: { ...spec.faults, ...Object.fromEntries(actions.map((action) => [action, [fault]])) },
    log: repeat(spec.log.flat()),
    mails: repeat(spec.mails ?? []),
  };
}

export const LOSSY_PATTERNS: Cases = Object.fromEntries(
  Object.entries(PATTERNS).map(([name, spec]) => [
    `${name}, with a lost response and a suspension at every step`,
    { ...withFault(spec, "lose", effectsOf(spec)), task: { backoffMs: SUSPENDING_MS } },
  ]),
);

export const KILLED_PATTERNS: Cases = Object.fromEntries(
  Object.entries(PATTERNS).flatMap(([name, spec]) =>
    spec.log
      .flat()
      .filter((entry, index, log) => !entry.endsWith(")") && log.indexOf(entry) === index)
      .map((action) => [
        `${name}, with a kill in ${action}`,
        {
          ...withFault(spec, "hold", [action]),
          script: [...(spec.script ?? []), requested(action), kill()],
        },
      ]),
  ),
);
