// Tests that each occurrence is submitted once across leader changes, and none while a change to its schedule
// is in flight.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { MisfirePolicy, type Schedule } from "../../../../src/gen/mesh/v1/schedule.js";
import {
  type Fire,
  MAX_UNRESOLVED,
  ScheduleClock,
} from "../../../../src/queue/schedules/schedule-clock.js";
import {
  commandsOf,
  OutgoingCommands,
} from "../../../../src/queue/leader/scheduler/outgoing-commands.js";
import { ScheduleTable } from "../../../../src/queue/state/schedule-table.js";
import { taskDefinition } from "../../../support/queue-fixtures.js";

const START_MS = Date.parse("2026-01-10T00:00:00Z");
const SECOND_MS = 1_000;

/** A fake log that holds a schedule table and elects successive leaders. */
class ScheduleLog {
  readonly table = new ScheduleTable();
  readonly fires: Fire[] = [];
  waiting = 0;
  #index = 0;
  #clock: ScheduleClock | undefined;

  put(schedule: Partial<Schedule>, nextAtMs: number | undefined): void {
    const fullSchedule = {
      name: "s",
      cron: "* * * * * *",
      timezone: "UTC",
      task: taskDefinition(""),
      paused: false,
      misfire: MisfirePolicy.ONCE,
      ...schedule,
    };
    this.apply({ $case: "putSchedule", value: { schedule: fullSchedule, nextAtMs } });
  }

  apply(kind: NonNullable<CommandBatch["commands"][number]["kind"]>): void {
    const batch = CommandBatch.decode(
      CommandBatch.encode({ atMs: Date.now(), commands: [{ kind }] }).finish(),
    );
    this.table.apply((this.#index += 1), batch);
  }

  /** Elects a leader. `commit` decides whether each proposal is committed or lost. */
  elect(commit: (fire: Fire) => boolean = () => true): ScheduleClock {
    this.#clock?.stop();
    this.#clock = new ScheduleClock({
      table: this.table,
      now: () => Date.now(),
      waitingFires: () => this.waiting,
      taskOf: ({ task }) => task,
      fire: (fires) => {
        for (const fire of fires) {
          if (!commit(fire)) continue;
          this.fires.push(fire);
          this.apply({ $case: "fireSchedule", value: fire.command });
        }
      },
    });
    this.#clock.start();
    return this.#clock;
  }

  /** The committed occurrences, in seconds from the start. */
  occurrences(name = "s"): number[] {
    const matching = this.fires.filter(({ command }) => command.name === name);
    return matching.map(({ command }) => (command.firedAtMs - START_MS) / SECOND_MS);
  }
}

let log: ScheduleLog;
beforeEach(() => {
  vi.useFakeTimers({ now: START_MS });
  log = new ScheduleLog();
});
afterEach(() => vi.useRealTimers());

const advance = (seconds: number): Promise<unknown> =>
  vi.advanceTimersByTimeAsync(seconds * SECOND_MS);

describe("the schedule clock", () => {
  test("stops at the limit while catching up on lost proposals", async () => {
    log.put({ cron: "", everyMs: SECOND_MS, limit: 4 }, START_MS + SECOND_MS);
    log.elect(({ command }) => command.firedAtMs <= START_MS + SECOND_MS);
    await advance(10);

    log.elect();
    await advance(10);

    expect(log.occurrences()).toEqual([1, 2, 3, 4]);
    expect(log.table.get("s")).toMatchObject({ towardLimit: 4, nextAtMs: undefined });
  });

  test("submits each occurrence at its time, as a task that names the schedule", async () => {
    log.put({}, START_MS + SECOND_MS);
    log.elect();

    await advance(3);

    expect(log.occurrences()).toEqual([1, 2, 3]);
    expect(log.fires[0]?.task).toMatchObject({
      schedule: "s",
      createdAtMs: START_MS + SECOND_MS,
      runAtMs: START_MS + SECOND_MS,
    });
    expect(new Set(log.fires.map(({ task }) => task.id)).size).toBe(3);
    expect(log.table.get("s")).toMatchObject({
      fired: 3,
      lastFiredAtMs: START_MS + 3 * SECOND_MS,
      nextAtMs: START_MS + 4 * SECOND_MS,
      lastTaskId: log.fires.at(-1)?.task.id,
    });
  });

  test("continues under a new leader without gaps or repeats", async () => {
    log.put({}, START_MS + SECOND_MS);
    log.elect(({ command }) => command.firedAtMs <= START_MS + 2 * SECOND_MS);
    await advance(5);

    log.elect();
    await advance(2);

    expect(log.occurrences()).toEqual([1, 2, 3, 4, 5, 6, 7]);
  });

  test.each([
    // The first missed occurrence represents all that are older than a minute.
    [MisfirePolicy.ONCE, [1, ...range(60, 120)]],
    [MisfirePolicy.SKIP, range(60, 120)],
  ])(
    "handles missed occurrences according to the misfire policy (%s)",
    async (misfire, expected) => {
      log.put({ misfire }, START_MS + SECOND_MS);
      await advance(120);

      log.elect();
      await advance(0);

      expect(log.occurrences()).toEqual(expected);
    },
  );

  test("submits nothing for a paused or finished schedule", async () => {
    log.put({ name: "paused", paused: true }, undefined);
    log.put({ name: "over" }, undefined);
    log.elect();

    await advance(10);

    expect(log.fires).toEqual([]);
  });

  test("submits nothing for a schedule while a change to it is in flight", async () => {
    log.put({}, START_MS + SECOND_MS);
    log.put({ name: "other" }, START_MS + SECOND_MS);
    const clock = log.elect();
    clock.hold("s");
    await advance(3);

    log.put({ cron: "*/10 * * * * *" }, START_MS + 10 * SECOND_MS);
    clock.onChanged("s");
    await advance(7);

    expect(log.occurrences()).toEqual([10]);
    expect(log.occurrences("other")).toEqual([1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
  });

  test("does not resubmit an occurrence after a change that has no effect", async () => {
    log.put({}, START_MS + SECOND_MS);
    const proposed: Fire[] = [];
    const clock = log.elect((fire) => {
      // Not applied yet.
      proposed.push(fire);
      return false;
    });
    await advance(1);
    for (let change = 0; change < 2; change += 1) {
      clock.hold("s");
      clock.onChanged("s");
    }
    await advance(1);

    expect(proposed.map(({ command }) => (command.firedAtMs - START_MS) / SECOND_MS)).toEqual([
      1, 2,
    ]);
  });

  test("ignores a fire command for an older revision", () => {
    log.put({}, START_MS + SECOND_MS);
    log.put({ cron: "*/5 * * * * *" }, START_MS + 5 * SECOND_MS);

    log.apply({
      $case: "fireSchedule",
      value: { name: "s", revision: 1, firedAtMs: START_MS, taskId: "t", nextAtMs: START_MS },
    });

    expect(log.table.get("s")).toMatchObject({ fired: 0, nextAtMs: START_MS + 5 * SECOND_MS });
  });

  test("waits while the log is backed up, and then catches up", async () => {
    log.put({}, START_MS + SECOND_MS);
    log.waiting = 1_000;
    log.elect();
    await advance(3);
    expect(log.fires).toEqual([]);

    log.waiting = 0;
    await advance(1);

    expect(log.occurrences()).toEqual([1, 2, 3, 4]);
  });

  test("fires many schedules on time", async () => {
    const names = Array.from({ length: 500 }, (_, at) => `s${at}`);
    for (const name of names) log.put({ name, cron: "0 * * * * *" }, START_MS + 60 * SECOND_MS);
    log.elect();

    await advance(61);

    expect(new Set(log.fires.map(({ command }) => command.name)).size).toBe(500);
    expect(log.fires).toHaveLength(500);
  });
});

describe("occurrences with a unique key", () => {
  const task = { ...taskDefinition(""), uniqueKey: "u" };

  function resolve(position: number, skipped: boolean): void {
    const resolutions = [{ schedule: "s", taskId: log.fires[position]?.task.id ?? "", skipped }];
    log.apply({ $case: "resolveOccurrences", value: { resolutions } });
  }

  test("are counted once when they are resolved, even after a snapshot", async () => {
    log.put({ task }, START_MS + SECOND_MS);
    log.elect();
    await advance(2);
    expect(log.table.get("s")).toMatchObject({ fired: 0, lastTaskId: "" });

    log.table.restore(log.table.toSnapshot());
    expect(log.table.withUnresolved()).toHaveLength(1);
    resolve(0, false);
    resolve(1, true);
    resolve(1, true);

    expect(log.table.get("s")).toMatchObject({
      fired: 2,
      skipped: 1,
      lastTaskId: log.fires[0]?.task.id,
      lastTaskAtMs: START_MS + SECOND_MS,
      lastSkippedAtMs: START_MS + 2 * SECOND_MS,
    });
    expect(log.table.withUnresolved()).toEqual([]);
  });

  test("do not replace a later task when they are resolved late", async () => {
    log.put({ task }, START_MS + SECOND_MS);
    log.elect();
    await advance(1);
    log.put({}, START_MS + 2 * SECOND_MS);
    log.elect();
    await advance(1);

    resolve(0, false);

    expect(log.table.get("s")).toMatchObject({ fired: 2, lastTaskId: log.fires[1]?.task.id });
  });

  test("wait while too many are unresolved", async () => {
    log.put({ task }, START_MS + SECOND_MS);
    log.elect();
    await advance(MAX_UNRESOLVED + 5);
    expect(log.fires).toHaveLength(MAX_UNRESOLVED);

    resolve(0, false);
    await advance(1);

    expect(log.fires.length).toBeGreaterThan(MAX_UNRESOLVED);
  });
});

test("a change to a schedule is logged after the schedule's queued occurrences", async () => {
  log.put({}, START_MS + SECOND_MS);
  log.elect();
  await advance(600);
  const outgoing = new OutgoingCommands();
  outgoing.fire(log.fires);
  const kind = { $case: "pauseSchedule", value: { name: "s", paused: true } } as const;
  void outgoing.operate({ operation: undefined, command: { kind }, note: Buffer.alloc(0) });

  const kinds: (string | undefined)[] = [];
  while (!outgoing.isEmpty)
    kinds.push(...commandsOf(outgoing.take(1)).map((one) => one.kind?.$case));

  expect(kinds.indexOf("operate")).toBe(kinds.length - 1);
});

function range(from: number, to: number): number[] {
  return Array.from({ length: to - from + 1 }, (_, at) => from + at);
}
