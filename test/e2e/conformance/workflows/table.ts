// The cases of the workflow table. Each lists the exact calls that a program makes to its services.
import type { Case, Run } from "./run.js";

const DAY_MS = 86_400_000;
/** A wait or backoff of over a second suspends the task. */
const SUSPENDING_MS = 1_100;
const MAILS = ["mail a", "mail b", "mail c"];

/** One call for each of the default three attempts. */
const thrice = (action: string) => [action, action, action];
const DECLINED = thrice("charge");

/** Adds a transient error and a kill at each action in turn. Either must repeat that one call only. */
function withFaults([name, spec]: [string, Case]): [string, Case][] {
  const { calls, mails = [], failures = [] } = spec;
  const actions = [...new Set([...calls, ...mails])];
  const healthy = actions.filter((action) => !failures.includes(action));
  const repeating = (repeated: readonly string[]): Case => {
    const repeat = (list: readonly string[]) =>
      list.flatMap((one, index) =>
        repeated.includes(one) && list.indexOf(one) === index ? [one, one] : [one],
      );
    return { ...spec, calls: repeat(calls), mails: repeat(mails) };
  };
  const failing = (failed: readonly string[]): Case => ({
    ...repeating(failed),
    failures: [...failures, ...failed],
  });
  const cases: [string, Case][] = [[name, spec]];
  for (const action of healthy) cases.push([`${name}, error at ${action}`, failing([action])]);
  for (const killAt of actions)
    cases.push([`${name}, kill at ${killAt}`, { ...repeating([killAt]), killAt }]);
  cases.push([
    `${name}, error and suspension at every step`,
    { ...failing(healthy), backoffMs: SUSPENDING_MS },
  ]);
  return cases;
}

const CHAT: Case = {
  program: "chat",
  waitMs: SUSPENDING_MS,
  during: { nudge: (run) => run.say("one", "two", "one", "bye") },
  calls: ["nudge", "reply one", "reply two"],
};

const PROGRAMS: Record<string, Case> = {
  saga: { program: "saga", calls: ["book", "charge", "confirm"] },
  "saga that rolls back": {
    program: "saga",
    failures: DECLINED,
    calls: ["book", ...DECLINED, "cancel"],
    error: /charge is unavailable/,
  },
  "purchase that is undone": {
    program: "purchase",
    failures: thrice("ship"),
    calls: ["book", "charge", ...thrice("ship"), "refund payment", "cancel"],
    mails: ["mail a"],
    error: /ship is unavailable/,
  },
  cleanup: { program: "cleanup", waitMs: SUSPENDING_MS, calls: ["create", "build", "destroy"] },
  "cleanup after a failure": {
    program: "cleanup",
    waitMs: 10,
    failures: thrice("build"),
    calls: ["create", ...thrice("build"), "destroy"],
    error: /build is unavailable/,
  },
  "unused fallback": { program: "fallback", calls: ["card", "ship"] },
  fallback: {
    program: "fallback",
    failures: thrice("card"),
    calls: [...thrice("card"), "invoice", "ship"],
  },
  dispatcher: { program: "dispatcher", calls: ["mark a", "mark b", "mark c"], mails: MAILS },
  "fan-out": { program: "fanout", calls: ["list", "report 3/3"], mails: MAILS },
  approval: {
    program: "approval",
    waitMs: DAY_MS,
    drive: (run) => run.suspended().then(() => run.approve()),
    calls: ["ask", "ship"],
  },
  "approval that comes too late": {
    program: "approval",
    waitMs: 100,
    during: { refund: (run) => run.approve() },
    calls: ["ask", "refund"],
  },
  "drip campaign": { program: "drip", waitMs: SUSPENDING_MS, calls: ["welcome", "tips", "offer"] },
  "agent loop": {
    program: "agent",
    calls: ["think question", "search", "think link", "fetch", "think page"],
  },
  "chat with timeouts": CHAT,
};

async function approveAfterDeploy(run: Run): Promise<void> {
  await run.suspended();
  await run.deploy();
  await run.approve();
}

const SCENARIOS: Record<string, Case> = {
  "messages wake a suspended chat in order": {
    program: "chat",
    waitMs: DAY_MS,
    drive: async (run) => {
      await run.suspended();
      await run.say("one", "two", "two", "three", "bye");
    },
    calls: ["reply one", "reply two", "reply three"],
  },
  "a shrinking list of keyless children asks for a key": {
    program: "keyless",
    failures: ["mark b"],
    calls: ["mark a", "mark b", "mark b"],
    mails: ["mail a", "mail b"],
    error: /\bkey\b/,
  },
  "an unchanged list of keyless children needs no key": {
    program: "keyless",
    failures: ["mark a"],
    calls: ["mark a", "mark a", "mark b", "mark c"],
    mails: MAILS,
  },
  "a keyless child with a timestamp asks for a key": {
    program: "timestamped",
    failures: ["mark a"],
    calls: ["mark a"],
    mails: ["mail a"],
    error: /\bkey\b/,
  },
  "a retry gives an uncaught step a fresh set of attempts": {
    program: "saga",
    failures: [...thrice("confirm"), "confirm", "confirm"],
    drive: (run) => run.retry(),
    calls: ["book", "charge", ...thrice("confirm"), "(retry)", ...thrice("confirm")],
  },
  "a retry does not pass a compensation": {
    program: "saga",
    failures: DECLINED,
    drive: (run) => run.retry(),
    calls: ["book", ...DECLINED, "cancel", "(retry)"],
    error: /--from-step/,
  },
  "a retry does not pass a cleanup": {
    program: "cleanup",
    waitMs: 10,
    failures: thrice("build"),
    drive: (run) => run.retry(),
    calls: ["create", ...thrice("build"), "destroy", "(retry)"],
    error: /--from-step/,
  },
  "a retry continues a failed compensation": {
    program: "saga",
    failures: [...DECLINED, ...thrice("cancel")],
    drive: (run) => run.retry(),
    calls: ["book", ...DECLINED, ...thrice("cancel"), "(retry)", "cancel"],
    error: /charge/,
  },
  "a cancellation undoes a charge that is in flight": {
    program: "purchase",
    during: { charge: (run) => run.cancel() },
    calls: ["book", "charge", "refund payment", "cancel"],
    isCancelled: true,
  },
  "a retry continues a failed undo, and the next one repeats the undone steps": {
    program: "purchase",
    failures: [...thrice("ship"), ...thrice("cancel")],
    drive: (run) => run.retry().then(() => run.retry()),
    calls: [
      ["book", "charge", ...thrice("ship"), "refund payment", ...thrice("cancel")],
      ["(retry)", "cancel", "(retry)", "book", "charge", "ship"],
    ].flat(),
    mails: ["mail a"],
  },
  "a retry after a rollback replaces the child that had failed": {
    program: "purchase",
    failures: thrice("mail a"),
    drive: (run) => run.retry("?failed=true"),
    calls: ["book", "charge", "refund payment", "cancel", "(retry)", "book", "charge", "ship"],
    mails: [...thrice("mail a"), "mail a"],
  },
  "a retry of what failed counts the children again after an alert": {
    program: "newsletter",
    failures: thrice("mail b"),
    drive: (run) => run.retry("?failed=true"),
    calls: ["(retry)", "report 3/3"],
    mails: ["mail a", "mail alert", ...thrice("mail b"), "mail b", "mail c"],
  },
  "a patched step skips the months that have passed": {
    program: "subscription",
    drive: approveAfterDeploy,
    calls: ["charge 1", "charge 2", "receipt 2"],
  },
  "a retry keeps a fallback": {
    program: "fallback",
    failures: [...thrice("card"), ...thrice("ship")],
    drive: (run) => run.retry(),
    calls: [...thrice("card"), "invoice", ...thrice("ship"), "(retry)", "ship"],
  },
  "a retry from the first step repeats a compensated saga": {
    program: "saga",
    failures: DECLINED,
    drive: (run) => run.retry("?fromStep=book"),
    calls: ["book", ...DECLINED, "cancel", "(retry)", "book", "charge", "confirm"],
  },
  "a retry from a step replaces changed children and keeps the others": {
    program: "lookup",
    failures: thrice("mail typo"),
    drive: async (run) => {
      await run.finished();
      run.responses.set("lookup", "fixed");
      await run.retry("?fromStep=lookup");
    },
    calls: ["lookup", "(retry)", "lookup", "report 4/4"],
    mails: [
      "mail audit",
      "mail copy audit",
      "mail copy fixed",
      "mail copy typo",
      "mail fixed",
      ...thrice("mail typo"),
    ],
  },
  "a retry from a step detaches a child that is not submitted again": {
    program: "fanout",
    failures: thrice("report 3/3"),
    drive: async (run) => {
      await run.finished();
      run.responses.set("list", "c a");
      await run.retry("?fromStep=list");
    },
    calls: ["list", ...thrice("report 3/3"), "(retry)", "list", "report 2/2"],
    mails: MAILS,
  },
  "a suspended task stays plain when its handler is wrapped": {
    program: "wrapped",
    failures: ["card"],
    drive: approveAfterDeploy,
    calls: ["ask", "card", "invoice", "ship"],
    mails: ["mail a"],
  },
  "a suspended task stays a workflow when its handler is unwrapped": {
    program: "unwrapped",
    failures: ["card"],
    drive: approveAfterDeploy,
    calls: ["ask", "card", "card", "ship"],
    mails: ["mail a"],
  },
};

export const CASES = [
  ...Object.entries(PROGRAMS).flatMap(withFaults),
  ...Object.entries(SCENARIOS),
];

/** The approval precedes the race, and the kill forces a replay after the losing sleep has expired. */
const RACE: Case = {
  program: "race",
  waitMs: 10_000,
  during: { ask: (run) => run.approve() },
  killAt: "survey",
  calls: ["ask", "ship", "survey", "survey"],
};

/** Blocking Python cannot race its waits. */
export const RACE_CASES: [string, Case][] = [
  ["a branch that reads a file still wins in a workflow's replay", RACE],
  [
    "a branch that reads a file still wins in a plain handler's replay",
    { ...RACE, program: "plainrace" },
  ],
  ...withFaults(["chat with a race", { ...CHAT, program: "racingchat" }]),
];
