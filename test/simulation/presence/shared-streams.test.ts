// Several workers of one process share their presence streams. Runs the real code from their group to the leader's
// release of their tasks, under fake timers. No worker is attached to the leader.
import { EventEmitter } from "node:events";
import { Metadata } from "@grpc/grpc-js";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { HoldResponse } from "../../../src/gen/mesh/v1/presence_service.js";
import { inquire, PresenceService } from "../../../src/node/api/workers/presence-service.js";
import { CrashDetector } from "../../../src/node/presence/crash-detector.js";
import { Witness } from "../../../src/node/presence/witness.js";
import { WorkerDirectory } from "../../../src/queue/leader/scheduler/worker-directory.js";
import { RunningAttempts } from "../../../src/queue/leader/supervisor/running-attempts.js";
import { AssignmentTable } from "../../../src/queue/state/assignment-table.js";
import { NodeStream, type StreamMember } from "../../../src/sdk/worker/thread/node-stream.js";
import { WorkerGroup } from "../../../src/sdk/worker/thread/worker-group.js";
import * as dialer from "../../../src/worker/presence/grpc-dialer.js";
import type { DialWitness } from "../../../src/worker/presence/presence-streams.js";
import { HEALTHY_MS } from "../../../src/worker/presence/timing.js";
import { runningTask } from "../../support/queue-fixtures.js";

const NODES = ["n1", "n2"];
const WORKERS = ["a~1", "b~1", "c~1"];
/** It runs in another process. */
const SURVIVOR = "other~1";
const DETECTION_MS = 1_200;
const log = { debug: vi.fn(), info: vi.fn(), warn: vi.fn(), error: vi.fn() };

const now = () => performance.now();
const advance = (ms: number) => vi.advanceTimersByTimeAsync(ms);
const send = (deliver: () => void): void => void setTimeout(deliver, 1);
const tasksOf = (...workerIds: string[]) => workerIds.flatMap((id) => [`${id} x`, `${id} y`]);
const serverCall = (fields: object) =>
  Object.assign(new EventEmitter(), { metadata: new Metadata(), ...fields });

let services: Map<string, Record<string, (...args: unknown[]) => void>>;
let released: Set<string>;

class WorkerProcess {
  readonly established = new Set<string>();
  readonly aborted = new Set<string>();
  readonly asleep = new Set<string>();
  pings = 0;
  readonly #group = new WorkerGroup({} as never);
  readonly #members = new Map<string, StreamMember>();
  readonly #resets: (() => void)[] = [];
  #isConnected = true;

  start(...workerIds: string[]): this {
    vi.spyOn(dialer, "grpcDialer").mockReturnValue(this.#dial);
    for (const workerId of workerIds) {
      const member = {} as StreamMember;
      this.#members.set(workerId, member);
      this.#group.add(member);
      this.#group.startWitnessing(member, {
        workerId,
        isNeeded: () => !this.asleep.has(workerId),
        onEstablished: () => this.established.add(workerId),
        onUncovered: () => this.aborted.add(workerId),
      });
    }
    return this;
  }

  stop(workerId: string, isLeaving: boolean): void {
    this.#group.stopWitnessing(this.#members.get(workerId) as StreamMember, { isLeaving });
  }

  resetStreams(): void {
    for (const reset of this.#resets.splice(0)) reset();
  }

  /** The witnesses cannot distinguish this from a crash. */
  disconnect(): void {
    this.#isConnected = false;
    this.resetStreams();
  }

  readonly #dial: DialWitness = (address, listener) => {
    const call = serverCall({
      write: (response: HoldResponse) => send(() => listener.onResponse(response)),
      end: () => send(() => listener.onEnd("ok")),
    });
    const close = () =>
      send(() => {
        call.emit("cancelled");
        listener.onEnd("broken");
      });
    this.#resets.push(close);
    if (this.#isConnected) services.get(address)?.["hold"]?.(call);
    else close();
    return {
      ping: (ping) => {
        this.pings += 1;
        send(() => call.emit("data", ping));
      },
      reopen: (next) => this.#dial(address, next),
      close,
    };
  };
}

function startWitness(address: string) {
  return new PresenceService({
    witness: new Witness(now),
    vouches: () => true,
    directAddresses: [address],
    maxSilenceMs: HEALTHY_MS,
    queuesOf: () => [],
    log,
  }).toService().implementation;
}

function startLeader(): CrashDetector {
  const table = new AssignmentTable();
  table.restore(
    [SURVIVOR, ...WORKERS].flatMap((nodeId) =>
      tasksOf(nodeId).map((id) => runningTask(id, 1, { nodeId })),
    ),
  );
  const workers = new WorkerDirectory(60_000, now(), 0);
  const losses = { maxLosses: 5, maxLapses: 5, delayMs: 0, maxDelayMs: 0 };
  const attempts = new RunningAttempts({
    settings: { longLeaseMs: 60_000, losses },
    table,
    workers,
    proposer: { release: ({ taskId }) => released.add(taskId).has(taskId), finish: () => false },
    committedLog: { appliedIndex: () => 1 },
    now,
    random: () => 0,
    logger: log,
  });
  return new CrashDetector({
    workers,
    owners: () => table.nodes(),
    members: () => NODES,
    inquire: (member, workerIds, timeoutMs) => {
      const stub = (request: unknown, ...args: unknown[]) => {
        const call = serverCall({ request, getDeadline: () => Infinity });
        services.get(member)?.["inquire"]?.(call, args.at(-1));
        return call;
      };
      return inquire({ presence: { inquire: stub } } as never, workerIds, timeoutMs);
    },
    onCrashed: (workerId) => attempts.releaseCrashed(workerId),
    monotonicMs: now,
  });
}

beforeEach(() => {
  vi.useFakeTimers();
  vi.spyOn(NodeStream.prototype, "add").mockReturnValue();
  vi.spyOn(NodeStream.prototype, "nodes", "get").mockReturnValue(NODES);
  services = new Map(NODES.map((id) => [id, startWitness(id) as never]));
  released = new Set();
  startLeader();
  new WorkerProcess().start(SURVIVOR);
});
afterEach(() => void vi.useRealTimers().restoreAllMocks());

test.for([0, 500])(
  "workers that started %i ms apart all abort before all their tasks are released",
  async (pauseMs) => {
    const process = new WorkerProcess();
    for (const id of WORKERS) {
      await advance(pauseMs);
      process.start(id);
    }
    await advance(10);
    expect([...process.established]).toEqual(WORKERS);

    process.disconnect();
    await advance(800);
    expect([[...process.aborted], [...released]]).toEqual([WORKERS, []]);
    await advance(DETECTION_MS - 800);
    expect([...released]).toEqual(tasksOf(...WORKERS));
  },
);

test("a reset of the streams interrupts no worker", async () => {
  const process = new WorkerProcess().start(...WORKERS);
  await advance(500);
  process.resetStreams();
  await advance(5_000);

  expect([...process.aborted, ...released]).toEqual([]);
});

test.for(WORKERS)("only %s loses its tasks if it stops without notice", async (id) => {
  const process = new WorkerProcess().start(...WORKERS);
  await advance(500);
  process.stop(id, false);
  await advance(DETECTION_MS);

  expect([[...process.aborted], [...released]]).toEqual([[], tasksOf(id)]);
});

test.for(WORKERS)("only %s keeps its tasks if it leaves before a crash", async (id) => {
  const process = new WorkerProcess().start(...WORKERS);
  // A response is due, so the notice is the last message on each stream.
  await advance(1_007);
  process.stop(id, true);
  process.disconnect();
  await advance(DETECTION_MS);

  expect([...released]).toEqual(tasksOf(...WORKERS.filter((other) => other !== id)));
});

test("the streams sleep only once no worker needs them", async () => {
  const process = new WorkerProcess().start(...WORKERS);
  const pingsInTenSeconds = async () => {
    await advance(1_500);
    process.pings = 0;
    await advance(10_020);
    return process.pings;
  };
  for (const id of WORKERS.slice(1)) process.asleep.add(id);
  expect(await pingsInTenSeconds()).toBe(10 * NODES.length);

  for (const id of WORKERS) process.asleep.add(id);
  expect(await pingsInTenSeconds()).toBe(0);
  expect([...process.aborted, ...released]).toEqual([]);
});
