// Tests the leader's worker sessions. Only a node's newest session counts, and only a leader grants leases.
import { describe, expect, test } from "vitest";
import type { WorkerSession } from "../../../../src/node/api/workers/worker-attach-service.js";
import { LeaderSessions } from "../../../../src/node/context/leader-sessions.js";
import type { QueueLeader } from "../../../../src/queue/leader/leader.js";
import { taskReport, turns, workerHello } from "../../../support/queue-fixtures.js";

const ignore = (): undefined => undefined;

function fakeLeader() {
  const calls: string[] = [];
  const leader = {
    attach: ({ nodeId }: { nodeId: string }) => calls.push(`attach ${nodeId}`),
    detach: (nodeId: string) => calls.push(`detach ${nodeId}`),
    grantLease: (nodeId: string) => calls.push(`granted ${nodeId}`),
    recall: { handleConfirmation: ignore, onBegin: ignore, grant: ignore, permitTerms: ignore },
    workers: { get: ignore, setPace: () => ({}) },
    holds: { handleConfirmation: ignore },
    attempts: { report: (nodeId: string) => calls.push(`report ${nodeId}`) },
  } as unknown as QueueLeader;
  return { leader, calls };
}

function fakeSession(nodeId: string) {
  const leases: number[] = [];
  const closed: string[] = [];
  const session: WorkerSession = {
    nodeId,
    hello: workerHello(nodeId),
    sendLease: (sequence) => leases.push(sequence),
    close: (reason) => closed.push(reason),
  };
  return { session, leases, closed };
}

function createSessions(confirmLeadership: () => Promise<unknown> = () => Promise.resolve()) {
  return new LeaderSessions({
    term: () => 3,
    lastIndex: () => 7,
    confirmLeadership,
  });
}

describe("a leader's sessions", () => {
  test("grant a lease only while this node leads", () => {
    const leaderSessions = createSessions();
    const { session, leases } = fakeSession("n1");
    leaderSessions.attached(session);
    leaderSessions.keepalive(session, { sequence: 1 });
    const { leader, calls } = fakeLeader();
    leaderSessions.serve(leader);
    leaderSessions.keepalive(session, { sequence: 2 });
    leaderSessions.serve(undefined);
    leaderSessions.keepalive(session, { sequence: 3 });

    expect(leases).toEqual([2]);
    expect(calls).toEqual(["attach n1", "granted n1"]);
  });

  test("grant no lease while the quorum is overdue, until it confirms the leader", async () => {
    const confirmations: (() => void)[] = [];
    const leaderSessions = createSessions(
      () => new Promise<void>((resolve) => confirmations.push(resolve)),
    );
    const { session, leases } = fakeSession("n1");
    leaderSessions.attached(session);
    leaderSessions.serve(fakeLeader().leader);

    leaderSessions.quorumOverdue();
    leaderSessions.quorumOverdue();
    leaderSessions.keepalive(session, { sequence: 1 });
    await turns();
    expect([leases, confirmations.length]).toEqual([[], 1]);

    confirmations[0]?.();
    await expect.poll(() => leases).toEqual([1]);
  });

  test("close a node's older session, and ignore its keepalives and detach", () => {
    const leaderSessions = createSessions();
    const { leader, calls } = fakeLeader();
    leaderSessions.serve(leader);
    const old = fakeSession("n1");
    const fresh = fakeSession("n1");
    leaderSessions.attached(old.session);
    leaderSessions.attached(fresh.session);

    leaderSessions.keepalive(old.session, { sequence: 1 });
    leaderSessions.hello(old.session, old.session.hello);
    leaderSessions.detached(old.session);
    leaderSessions.keepalive(fresh.session, { sequence: 2 });

    expect(old.closed).toHaveLength(1);
    expect(old.leases).toEqual([]);
    expect(fresh.leases).toEqual([2]);
    expect(calls).toEqual(["attach n1", "attach n1", "granted n1"]);
  });

  test("accept a report from an older session, because the fence decides its validity", () => {
    const leaderSessions = createSessions();
    const { leader, calls } = fakeLeader();
    leaderSessions.serve(leader);
    const old = fakeSession("n1");
    leaderSessions.attached(old.session);
    leaderSessions.attached(fakeSession("n1").session);

    leaderSessions.reports(old.session, [taskReport("a", 1)]);

    expect(calls.at(-1)).toBe("report n1");
  });
});

describe("a leader's sessions after a stall", () => {
  /** A fake quorum whose responses the test controls. */
  function fakeQuorum() {
    const requests: { readonly accept: () => void; readonly fail: () => void }[] = [];
    const confirm = (): Promise<void> =>
      new Promise((resolve, reject) =>
        requests.push({ accept: resolve, fail: () => reject(new Error()) }),
      );
    return { requests, confirm };
  }

  test("grant nothing until a quorum confirms leadership, and then grant the latest request", async () => {
    const { requests, confirm } = fakeQuorum();
    const leaderSessions = createSessions(confirm);
    leaderSessions.serve(fakeLeader().leader);
    const { session, leases } = fakeSession("n1");
    leaderSessions.attached(session);

    leaderSessions.markUnconfirmed();
    leaderSessions.keepalive(session, { sequence: 1 });
    leaderSessions.keepalive(session, { sequence: 2 });
    expect([leases, leaderSessions.isUnconfirmed]).toEqual([[], true]);
    requests[0]?.accept();
    await turns();

    expect([leases, leaderSessions.isUnconfirmed, requests.length]).toEqual([[2], false, 1]);
  });

  test("retry the confirmation on the next keepalive if no quorum responded", async () => {
    const { requests, confirm } = fakeQuorum();
    const leaderSessions = createSessions(confirm);
    leaderSessions.serve(fakeLeader().leader);
    const { session, leases } = fakeSession("n1");
    leaderSessions.attached(session);

    leaderSessions.markUnconfirmed();
    requests[0]?.fail();
    await turns();
    leaderSessions.keepalive(session, { sequence: 1 });
    expect([leases, leaderSessions.isUnconfirmed]).toEqual([[], true]);
    requests[1]?.accept();
    await turns();

    expect(leases).toEqual([1]);
  });

  test("ignore a confirmation that was requested before another stall", async () => {
    const { requests, confirm } = fakeQuorum();
    const leaderSessions = createSessions(confirm);
    leaderSessions.serve(fakeLeader().leader);
    const { session, leases } = fakeSession("n1");
    leaderSessions.attached(session);
    leaderSessions.markUnconfirmed();
    leaderSessions.markUnconfirmed();
    leaderSessions.keepalive(session, { sequence: 1 });

    requests[0]?.accept();
    await turns();
    expect(leases).toEqual([]);
    requests[1]?.accept();
    await turns();

    expect(leases).toEqual([1]);
  });

  test("need no confirmation in a new term", () => {
    const leaderSessions = createSessions(() => new Promise(() => undefined));
    leaderSessions.serve(fakeLeader().leader);
    const { session, leases } = fakeSession("n1");
    leaderSessions.attached(session);
    leaderSessions.markUnconfirmed();

    leaderSessions.serve(undefined);
    leaderSessions.serve(fakeLeader().leader);
    leaderSessions.keepalive(session, { sequence: 1 });

    expect(leases).toEqual([1]);
  });
});
