// What the application in shop/ must do, and checks of its journal.
import { readFileSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";

interface Call {
  readonly subject: string;
  readonly effect: string;
  readonly key: string;
}

export const WAIT = { timeout: 90_000, interval: 500 };
export const LANGUAGES = ["js", "py"];
const KINDS = [...LANGUAGES, "bullmq", "celery"];

const SHIPPED = ["reserve", "charge", "receipt", "ship"];
const REFUNDED = ["reserve", "charge", "receipt", "refund", "release"];

/** For the tasks that web.mjs and web.py submit first: the state until the outage ends, and all effects. */
const NATIVE: Record<string, { state: string; effects: string[] }> = {
  idempotent: { state: "completed", effects: ["first"] },
  unique: { state: "scheduled: delay", effects: ["first"] },
  debounced: { state: "scheduled: delay", effects: ["second"] },
  delayed: { state: "scheduled: delay", effects: ["remind on 2030-01-31"] },
  backoff: { state: "scheduled: retry", effects: ["attempt 1", "attempt 2"] },
  dead: { state: "dead", effects: ["invoice"] },
  cancelled: { state: "cancelled", effects: [] },
  running: { state: "running", effects: ["export"] },
  pending: { state: "pending", effects: ["export"] },
  dependent: { state: "scheduled: dependencies", effects: ["7 rows"] },
  paused: { state: "pending", effects: ["sent"] },
  approved: { state: "scheduled: event", effects: SHIPPED },
  rejected: { state: "scheduled: event", effects: REFUNDED },
  withdrawn: { state: "scheduled: event", effects: REFUNDED },
  trip: {
    state: "rolling back",
    effects: ["book flight", "book hotel", "cancel hotel", "cancel flight"],
  },
  trial: { state: "scheduled: event", effects: ["welcome", "customer since 2030-01-31"] },
  album: { state: "scheduled: children", effects: ["2 files, 11 bytes"] },
  avatar: { state: "scheduled: children", effects: ["7 bytes"] },
};

export const WAITING_STATES = inEachLanguage({
  ...mapValues(NATIVE, ({ state }) => state),
  subscription: "scheduled: sleep",
});

const EFFECTS = {
  ...inEachLanguage({
    ...mapValues(NATIVE, ({ effects }) => effects),
    ledger: ["post 100", "post -30", "post -20", "post 5"],
    reminder: ["remind on 2030-01-31"],
  }),
  "bullmq completed": ["first"],
  "bullmq delayed": ["first"],
  "bullmq failed": ["0 attempts made", "1 attempts made"],
  "bullmq backoff": ["0 attempts made", "1 attempts made"],
  "bullmq prioritized": ["priority 10", "priority 20", "priority 30"],
  "bullmq flow": ["7 rows"],
  "celery eta": ["remind on 2030-01-31"],
  "celery chain": ["7 rows"],
  "celery chord": ["7 rows"],
  "celery result": ["7 rows"],
};

/** Waits until every schedule has fired, and every producer has had a new task finished. */
export async function expectNewWork(folder: string): Promise<void> {
  const start = readJournal(folder).length;
  const idle = () => {
    const effects = Object.entries(effectsBySubject(readJournal(folder).slice(start)));
    const has = (prefix: string, ...expected: string[]) =>
      effects.some(
        ([subject, all]) =>
          subject.startsWith(prefix) && expected.every((effect) => all.includes(effect)),
      );
    return KINDS.filter(
      (kind) =>
        !has(`${kind} load`, "acknowledged", LANGUAGES.includes(kind) ? "ship" : "sent") ||
        (kind !== "celery" && !has(`${kind} schedule`, "tick")),
    );
  };
  await expect.poll(idle, WAIT).toEqual([]);
}

/** The subjects whose effects are not the expected ones. */
export function unexpectedEffects(folder: string): Record<string, object> {
  const journal = readJournal(folder);
  const actual = effectsBySubject(journal.filter(({ effect }) => effect !== "acknowledged"));
  const expected: Record<string, string[]> = { ...EFFECTS };
  for (const { subject } of journal.filter(({ effect }) => effect === "acknowledged"))
    expected[subject] = LANGUAGES.some((one) => subject.startsWith(one)) ? SHIPPED : ["sent"];
  // The length of the outage decides the number of months, which is at least one.
  for (const subject of LANGUAGES.map((language) => `${language} subscription`))
    expected[subject] = (actual[subject] ?? [""]).map((_, at) => `month ${at + 1}`);
  return Object.fromEntries(
    Object.entries(expected)
      .map(
        ([subject, effects]) =>
          [subject, { expected: effects, actual: actual[subject] ?? [] }] as const,
      )
      .filter(([, one]) => one.actual.join() !== one.expected.join()),
  );
}

/** Omits a call that repeats the previous one under the same key, because an interrupted handler may do that. */
function effectsBySubject(journal: Call[]): Record<string, string[]> {
  const calls: Record<string, Call[]> = {};
  for (const call of journal) {
    const earlier = (calls[call.subject] ??= []);
    if (call.key === "" || call.key !== earlier.at(-1)?.key) earlier.push(call);
  }
  return mapValues(calls, (all) => all.map(({ effect }) => effect));
}

function readJournal(folder: string): Call[] {
  const lines = readFileSync(path.join(folder, "journal"), "utf8").split("\n").slice(0, -1);
  return lines.map((line) => JSON.parse(line) as Call);
}

function inEachLanguage<T>(byName: Record<string, T>): Record<string, T> {
  return Object.fromEntries(
    LANGUAGES.flatMap((language) =>
      Object.entries(byName).map(([name, value]) => [`${language} ${name}`, value]),
    ),
  );
}

function mapValues<T, U>(values: Record<string, T>, map: (value: T) => U): Record<string, U> {
  return Object.fromEntries(Object.entries(values).map(([key, value]) => [key, map(value)]));
}
