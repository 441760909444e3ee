// Tests what a node relays to an external worker, with the log, leader and stream controlled by the test.
import { describe, expect, test } from "vitest";
import type { FromWorker, ToWorker } from "../../../../src/contract/worker-protocol.js";
import { CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import { ExternalWorkerHello } from "../../../../src/gen/mesh/v1/external_worker_service.js";
import { ExternalWorkers } from "../../../../src/node/relay/external-workers.js";
import type { LinkChannel, LinkedAgent } from "../../../../src/node/relay/leader-link.js";
import type { QueueError } from "../../../../src/contract/errors.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { logIndex, term } from "../../../../src/raft/index.js";
import { taskReport } from "../../../support/queue-fixtures.js";
import { assign, cancel, completed, released, submit } from "../../../support/worker-harness.js";

const SESSION = "0123456789abcdef";
const ID = `mailer~${SESSION}`;

type CommandKind = ReturnType<typeof submit>;

class FakeStream {
  readonly sent: ToWorker[] = [];
  closedBy: QueueError | undefined;
  /** Delivers a message from the worker. */
  receive: (message: FromWorker) => void = () => undefined;
  /** Signals that all sent messages have been written. */
  written: () => void = () => undefined;
  isSending = false;
  isPaused = false;
  allowedQueues: readonly string[] | "all" = "all";
  canServe = (queue: string): boolean =>
    this.allowedQueues === "all" || this.allowedQueues.includes(queue);
  pause = (): void => void (this.isPaused = true);
  resume = (): void => void (this.isPaused = false);
  send = (message: ToWorker): void => void this.sent.push(message);
  close = (reason: QueueError): void => void (this.closedBy = reason);

  /** Summarizes the sent messages: "a@2" for an assignment, "-a@2" for its end. */
  get delivered(): string[] {
    return this.sent.flatMap((message) => {
      if (message.$case === "assignments") {
        return message.value.tasks.map(({ taskId, fence }) => `${taskId}@${fence}`);
      }
      if (message.$case !== "endings") return [message.$case];
      return message.value.attempts.map(({ taskId, fence }) => `-${taskId}@${fence}`);
    });
  }
}

/** A fake link to the current leader. */
class FakeLeader {
  readonly received: unknown[] = [];
  agent: LinkedAgent | undefined;
  isFull = false;
  #channel: LinkChannel | undefined;

  readonly link = (agent: LinkedAgent) => {
    this.agent = agent;
    return { follow: () => this.elect(), resendHello: () => undefined, stop: () => undefined };
  };

  elect(): void {
    const record = (message: unknown): void => void this.received.push(message);
    const isFull = (): boolean => this.isFull;
    this.#channel ??= {
      ...{ sendKeepalive: record, sendReports: record, sendProgress: record, sendLogs: record },
      get isFull() {
        return isFull();
      },
    };
    this.agent?.attached(this.#channel);
  }

  stepDown(): void {
    if (this.#channel !== undefined) this.agent?.detached(this.#channel);
    this.#channel = undefined;
  }
}

function setUpNode(addresses = ["127.0.0.1:1"]) {
  const leader = new FakeLeader();
  const machine = new QueueMachine();
  const logger = { debug: () => undefined, info: () => undefined };
  const workers = new ExternalWorkers({
    longLeaseMs: 30_000,
    fastTakeover: true,
    ...{ nodeId: "n1", address: "127.0.0.1:1", meshId: "mesh", leaseMs: 1_000, machine },
    addresses: () => addresses,
    fetchDefinitions: () => Promise.resolve(new Map()),
    link: leader.link,
    logger: logger as never,
  });
  machine.onApplied((entry) => workers.entryApplied(entry));
  const apply = (...kinds: CommandKind[]): number => {
    const index = machine.appliedIndex + 1;
    const batch = { atMs: 1, commands: kinds.map((kind) => ({ kind })) };
    const data = CommandBatch.encode(batch).finish();
    machine.apply([{ index: logIndex(index), term: term(1), kind: "command", data }]);
    return index;
  };
  const connect = (
    hello: Partial<ExternalWorkerHello> = {},
    allowedQueues: FakeStream["allowedQueues"] = "all",
  ): FakeStream => {
    const stream = new FakeStream();
    stream.allowedQueues = allowedQueues;
    const baseHello = { ...ExternalWorkerHello.decode(new Uint8Array()), attachment: 1, ...hello };
    const fullHello = { ...baseHello, name: hello.name ?? "mailer", session: SESSION, slots: 4 };
    const relay = workers.connect(fullHello, stream);
    stream.receive = (message) => relay.onMessage(message);
    stream.written = () => relay.onWritten();
    return stream;
  };
  return { apply, connect, leader, workers };
}

describe("a node that relays for an external worker", () => {
  test("relays only that worker's assignments and endings", () => {
    const { apply, connect } = setUpNode();
    const stream = connect();

    apply(submit("a", "b", "c"));
    const fence = apply(assign("a", ID), assign("b", "n2"), assign("c", ID));
    apply(completed("a", fence));
    apply(cancel("b"), cancel("c"));

    expect(stream.delivered).toEqual(["welcome", "a@2", "c@2", "-a@2", "-c@2"]);
  });

  test("sends a worker that moved from another node exactly what it missed", () => {
    const { apply, connect } = setUpNode();
    apply(submit("ended", "kept", "new"));
    const fence = apply(assign("ended", ID), assign("kept", ID));
    apply(completed("ended", fence), assign("new", ID));

    const held = ["ended", "kept"].map((taskId) => ({ taskId, fence }));
    const stream = connect({ attachment: 2, seenIndex: fence, held });

    expect(stream.delivered).toEqual(["welcome", "-ended@2", "new@3"]);
  });

  test("catches up before serving a worker that has seen a later index", () => {
    const { apply, connect } = setUpNode();
    apply(submit("a"));
    const fence = apply(assign("a", ID));

    // Another node has already sent the worker entry 3, which ended the attempt.
    const stream = connect({ attachment: 2, seenIndex: 3 });
    expect(stream.delivered).toEqual([]);
    apply(completed("a", fence));

    expect(stream.delivered).toEqual(["welcome"]);
  });

  test("coalesces the changes that were applied during a write", () => {
    const { apply, connect } = setUpNode();
    const stream = connect();
    apply(submit("a", "b", "c"));
    const first = apply(assign("a", ID), assign("b", ID));
    stream.isSending = true;
    apply(completed("a", first));
    apply(submit("d"), assign("c", ID));
    apply(completed("b", first));
    const last = apply(assign("d", ID));

    stream.isSending = false;
    stream.written();

    expect(stream.delivered).toEqual(["welcome", "a@2", "b@2", "-a@2", "-b@2", "c@4", "d@6"]);
    expect(stream.sent.map(({ $case }) => $case)).toEqual([
      "welcome",
      "assignments",
      "endings",
      "assignments",
    ]);
    expect(stream.sent[2]?.value).toMatchObject({ index: last });
  });

  test("sends an attempt's ending before the task's next assignment", () => {
    const { apply, connect } = setUpNode();
    const stream = connect();
    apply(submit("a"));
    const first = apply(assign("a", ID));
    stream.isSending = true;
    apply(released("a", first));
    apply(assign("a", ID));

    stream.isSending = false;
    stream.written();

    expect(stream.delivered).toEqual(["welcome", "a@2", "-a@2", "a@4"]);
  });

  test("holds tasks while the worker is not reading, and sends them all when it resumes", () => {
    const { apply, connect } = setUpNode();
    const stream = connect();
    apply(submit("a"));
    stream.isSending = true;
    apply(assign("a", ID));
    expect(stream.delivered).toEqual(["welcome"]);

    stream.isSending = false;
    apply(submit("b"), assign("b", ID));

    expect(stream.delivered).toEqual(["welcome", "a@2", "b@3"]);
  });

  test("keeps only the newest lease while the worker is not reading, and sends it before any task", () => {
    const { apply, connect, leader } = setUpNode();
    const stream = connect();
    stream.isSending = true;
    apply(submit("a"));
    apply(assign("a", ID));
    for (const sequence of [1, 2]) {
      leader.agent?.leaseGranted({ sequence, leaseMs: 1_000, term: 1, index: 1 });
    }

    stream.isSending = false;
    stream.written();
    stream.written();

    expect(stream.delivered).toEqual(["welcome", "lease", "a@2"]);
    expect(stream.sent[1]?.value).toMatchObject({ sequence: 2 });
  });

  test("welcomes the worker again for each new leader, because earlier messages may be lost", () => {
    const { apply, connect, leader } = setUpNode();
    const stream = connect();
    apply(submit("a"));
    const fence = apply(assign("a", ID));
    const reports = [taskReport("a", fence)];
    const report: FromWorker = { $case: "reports", value: { reports } };

    leader.stepDown();
    stream.receive(report);
    expect(leader.received).toEqual([]);
    leader.elect();
    stream.receive(report);

    expect(stream.delivered).toEqual(["welcome", "a@2", "welcome"]);
    expect(leader.received).toMatchObject([[{ taskId: "a", fence }]]);
  });

  test("pauses the worker's stream while the link to the leader is full", () => {
    const { connect, leader } = setUpNode();
    const stream = connect();
    leader.isFull = true;

    stream.receive({ $case: "keepalive", value: { sequence: 1 } });
    expect(stream.isPaused).toBe(true);
    leader.agent?.onDrain?.();

    expect(stream.isPaused).toBe(false);
  });

  test("discards the worker's state from another mesh", () => {
    const { apply, connect } = setUpNode();
    apply(submit("a"));
    const held = [{ taskId: "of the other", fence: 80_000 }];

    const stream = connect({ attachment: 2, seenIndex: 90_000, held, meshId: "the other" });

    expect(stream.delivered).toEqual(["welcome", "-of the other@80000"]);
  });

  test("drops the worker's messages about attempts that it does not own", () => {
    const { apply, connect, leader } = setUpNode();
    const stream = connect();
    apply(submit("its own", "another's"));
    const fence = apply(assign("its own", ID), assign("another's", "n2"));
    const foreign = [
      { taskId: "another's", fence },
      { taskId: "its own", fence: fence - 1 },
      { taskId: "its own", fence: fence + 1_000 },
      { taskId: "nobody's", fence: fence + 1_000 },
    ];

    for (const one of foreign) {
      const reports = [taskReport(one.taskId, one.fence)];
      stream.receive({ $case: "reports", value: { reports } });
      stream.receive({ $case: "progress", value: { tasks: [{ ...one, percent: 50 }] } });
      const lines = [{ atMs: 1, attempt: 1, level: "info", message: "forged", fields: "" }];
      stream.receive({ $case: "logs", value: { tasks: [{ ...one, lines }] } });
    }

    expect(leader.received).toEqual([]);
  });

  test("clamps progress, and replaces an invalid value with a warning", () => {
    const { apply, connect, leader } = setUpNode();
    const stream = connect();
    apply(submit("a"));
    const attempt = { taskId: "a", fence: apply(assign("a", ID)) };

    for (const value of [{ percent: 1e9 }, { percent: Number.NaN }, { percent: 0, data: "{" }]) {
      stream.receive({ $case: "progress", value: { tasks: [{ ...attempt, ...value }] } });
    }

    const receivedJson = JSON.stringify(leader.received);
    expect(receivedJson.match(/"percent":\w+|"data"/g)).toEqual(['"percent":100']);
    expect(receivedJson.match(/progress was ignored/g)).toHaveLength(2);
  });

  test("neither sends nor accepts anything about tasks outside the token's queues", () => {
    const { apply, connect, leader } = setUpNode();
    const stream = connect({}, ["mail"]);
    apply(submit("a"));
    const fence = apply(assign("a", ID));
    stream.receive({ $case: "reports", value: { reports: [taskReport("a", fence)] } });

    expect(stream.delivered).toEqual(["welcome"]);
    expect(leader.received).toEqual([]);
    expect(() => connect({ attachment: 2 }, ["mail"])).toThrow(/start a new session/);
    expect(connect({ attachment: 2 }).delivered).toEqual(["welcome", `a@${fence}`]);
  });

  test("rejects a reattachment that serves fewer queues", () => {
    const { connect } = setUpNode();
    const first = connect({ queues: ["mail", "reports"] });

    expect(() => connect({ attachment: 2, queues: ["mail"] })).toThrow(/start a new session/);
    expect(first.closedBy).toBeUndefined();
    connect({ attachment: 2, queues: ["reports", "mail"] });
    expect(first.closedBy?.message).toMatch(/replaced by a newer one/);
  });

  test("serves only a session's latest stream", () => {
    const { connect } = setUpNode();
    const second = connect({ attachment: 2 });

    expect(() => connect({ attachment: 1 })).toThrow(/replaced by a newer one/);
    connect({ attachment: 3 });

    expect(second.closedBy?.message).toMatch(/replaced by a newer one/);
  });
});

test("repeats the welcome only if the set of addresses has changed", () => {
  const addresses = ["a:1", "b:1", "c:1"];
  const { workers, connect } = setUpNode(addresses);
  workers.announceAddresses();
  const stream = connect();

  addresses.reverse();
  workers.announceAddresses();
  expect(stream.delivered).toEqual(["welcome"]);

  addresses[1] = "b:2";
  workers.announceAddresses();
  expect(stream.sent.slice(1)).toMatchObject([{ value: { nodes: ["c:1", "a:1", "b:2"] } }]);
});

test("gives its workers different nodes to try first if it fails", () => {
  const { connect } = setUpNode(["own:1", "a:1", "b:1"]);

  const welcomes = ["one", "two", "three"].map((name) => connect({ name }).sent[0]);

  expect(welcomes).toMatchObject([
    { value: { nodes: ["own:1", "b:1", "a:1"] } },
    { value: { nodes: ["own:1", "a:1", "b:1"] } },
    { value: { nodes: ["own:1", "b:1", "a:1"] } },
  ]);
});
