// Tests the rules behind `GET /attention` with a manual clock.
import { describe, expect, test } from "vitest";
import { Departure, QueueSummary, WorkerRecord } from "../../../../src/gen/mesh/v1/attention.js";
import { assessQueue } from "../../../../src/queue/leader/attention/problems.js";
import { UnservedTasks } from "../../../../src/queue/leader/attention/unserved-tasks.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import {
  RECONNECT_GRACE_MS,
  WorkerRoster,
} from "../../../../src/queue/leader/supervisor/worker-roster.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { MAX_DEPARTURES, WorkerTable } from "../../../../src/queue/state/worker-table.js";
import { lineName } from "../../../../src/queue/task/backlog-query.js";
import { NOW_MS, workerHello } from "../../../support/queue-fixtures.js";

const ID = "worker~1";
const EMPTY = new Uint8Array();

/** A leader with an old backlog of the type "send". */
class Term {
  readonly workers: WorkerDirectory;
  readonly #roster: WorkerRoster;
  readonly #unserved: UnservedTasks;

  constructor(
    readonly machine = new QueueMachine(),
    public nowMs = NOW_MS,
  ) {
    machine.types.declare({ name: "send", external: true });
    const now = (): number => this.nowMs;
    this.workers = new WorkerDirectory(1_000, nowMs, 0);
    this.#roster = new WorkerRoster({
      ...{ workers: this.workers, workerTable: machine.workers, table: machine.table, now },
      proposer: {
        command: (kind) => {
          machine.workers.apply({ atMs: now(), commands: [{ kind }] });
          return Promise.resolve(1);
        },
      },
    });
    const line = lineName({ queue: "mail", priority: 5, type: "send", requires: [] });
    this.#unserved = new UnservedTasks({
      ...{ roster: this.#roster, machine, now },
      reader: {
        pendingLines: () => Promise.resolve([line]),
        lineSizes: () => Promise.resolve([[747, 1]]),
      },
    });
  }

  async attach(draining = false): Promise<this> {
    this.#roster.track(
      this.workers.attach(workerHello(ID, { types: ["send"], draining }), 0, this.nowMs),
    );
    await this.isReportedAfter(0);
    return this;
  }

  async isReportedAfter(ms: number): Promise<boolean> {
    this.nowMs += ms;
    this.workers.markSilent(this.nowMs);
    this.#roster.sweep();
    await this.#unserved.scan();
    return this.#unserved.problems.length > 0;
  }
}

describe("tasks without a worker", () => {
  test("are reported a minute after their worker froze, and a new leader does not wait again", async () => {
    const term = await new Term().attach();
    expect(await term.isReportedAfter(30_000)).toBe(false);
    term.workers.detach(ID);
    expect(await term.isReportedAfter(29_999)).toBe(false);
    expect(await term.isReportedAfter(1)).toBe(true);
    expect(term.machine.workers.departed.get(ID)?.departure).toBe(Departure.UNRESPONSIVE);
    expect(await new Term(term.machine, term.nowMs).isReportedAfter(2_000)).toBe(true);
  });

  test("are reported while their only worker drains", async () => {
    const term = await new Term().attach(true);
    term.nowMs += 60_000;
    term.workers.recordGrant(ID, term.nowMs);
    expect(await term.isReportedAfter(0)).toBe(true);
  });

  test("are not reported while workers reconnect after an outage", async () => {
    const { machine } = await new Term().attach();
    const term = new Term(machine, NOW_MS + 3_600_000);
    expect(await term.isReportedAfter(RECONNECT_GRACE_MS - 1)).toBe(false);
    expect(machine.workers.departed.size).toBe(0);
    expect(await term.isReportedAfter(60_000)).toBe(true);
    expect(machine.workers.toSnapshot().map(({ departure }) => departure)).toEqual([
      Departure.MISSING,
    ]);
  });
});

test("a large deploy does not push a crash out of the departures", () => {
  const table = new WorkerTable();
  table.restore(
    Array.from({ length: MAX_DEPARTURES + 10 }, (_, at) => ({
      ...WorkerRecord.decode(EMPTY),
      id: String(at),
      departure: at === 0 ? Departure.DISCONNECTED : Departure.STOPPED,
    })),
  );
  expect(table.departed.size).toBe(MAX_DEPARTURES);
  expect([...table.departed.keys()].slice(0, 2)).toEqual(["0", "11"]);
});

test.each([
  ["grows", [100, 200, 300], { pending: 290 }, 0, ["growing-backlog"], undefined],
  ["grows while paused", [100, 200, 300], { pending: 310, paused: true }, 0, [], undefined],
  [
    "has just received a burst",
    [0, 0, 900],
    { pending: 600, oldestWaitingMs: 30_000 },
    0,
    [],
    60_000,
  ],
  ["works off a burst", [0, 900, 700], { pending: 600 }, 0, [], 180_000],
  ["has lost its workers", [0, 900, 700], { pending: 600, workers: 0 }, 0, [], undefined],
  ["fails half of its attempts", [], {}, 20, ["failing-queue"], 0],
  ["fails fewer", [], {}, 19, [], 0],
])("a queue that %s", (_, peaks, fields, failed, kinds, drainMs) => {
  const { summary, problems } = assessQueue(
    { ...QueueSummary.decode(EMPTY), workers: 1, oldestWaitingMs: 90_000, ...fields },
    { peaks, stepMs: 60_000, currentMs: 30_000, completed: 20, failed },
    60_000,
  );
  expect(problems.map(({ kind }) => kind)).toEqual(kinds);
  expect(summary.drainMs).toBe(drainMs);
});
