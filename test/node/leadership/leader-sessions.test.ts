// Tests the leader's worker sessions. Only a node's newest session counts, and only a leader grants leases.
import { describe, expect, test } from "vitest";
import type { WorkerSession } from "../../../src/node/api/workers/worker-attach-service.js";
import { LeaderSessions } from "../../../src/node/leadership/leader-sessions.js";
import type { QueueLeader } from "../../../src/queue/leader/leader.js";
import { taskReport, turns, workerHello } from "../../support/queue-fixtures.js";

const ignore = (): undefined => undefined;

function fakeLeader() {
  const calls: string[] = [];
  const leader = {
    attach: ({ nodeId }: { nodeId: string }) => calls.push(`attach ${nodeId}`),
    detach: (nodeId: string) => calls.push(`detach ${nodeId}`),
    granted: (nodeId: string) => calls.push(`granted ${nodeId}`),
    recall: { confirmed: ignore, onBegin: ignore, grant: ignore, terms: ignore },
    holds: { confirmed: ignore },
    attempts: { report: (nodeId: string) => calls.push(`report ${nodeId}`) },
  } as unknown as QueueLeader;
  return { leader, calls };
}

function session(nodeId: string) {
  const leases: number[] = [];
  const closed: string[] = [];
  const one: WorkerSession = {
    nodeId,
    hello: workerHello(nodeId),
    sendLease: (sequence) => leases.push(sequence),
    close: (reason) => closed.push(reason),
  };
  return { one, leases, closed };
}

function sessions(confirmLeadership: () => Promise<unknown> = () => Promise.resolve()) {
  return new LeaderSessions({
    term: () => 3,
    lastIndex: () => 7,
    confirmLeadership,
  });
}

describe("a leader's sessions", () => {
  test("grant a lease only while this node leads", () => {
    const all = sessions();
    const { one, leases } = session("n1");
    all.attached(one);
    all.keepalive(one, { sequence: 1 });
    const { leader, calls } = fakeLeader();
    all.serve(leader);
    all.keepalive(one, { sequence: 2 });
    all.serve(undefined);
    all.keepalive(one, { sequence: 3 });

    expect(leases).toEqual([2]);
    expect(calls).toEqual(["attach n1", "granted n1"]);
  });

  test("grant no lease while the quorum is overdue, until it confirms the leader", async () => {
    const confirmations: (() => void)[] = [];
    const all = sessions(() => new Promise<void>((resolve) => confirmations.push(resolve)));
    const { one, leases } = session("n1");
    all.attached(one);
    all.serve(fakeLeader().leader);

    all.quorumOverdue();
    all.quorumOverdue();
    all.keepalive(one, { sequence: 1 });
    await turns();
    expect([leases, confirmations.length]).toEqual([[], 1]);

    confirmations[0]?.();
    await expect.poll(() => leases).toEqual([1]);
  });

  test("close a node's older session, and ignore its keepalives and detach", () => {
    const all = sessions();
    const { leader, calls } = fakeLeader();
    all.serve(leader);
    const old = session("n1");
    const fresh = session("n1");
    all.attached(old.one);
    all.attached(fresh.one);

    all.keepalive(old.one, { sequence: 1 });
    all.hello(old.one, old.one.hello);
    all.detached(old.one);
    all.keepalive(fresh.one, { sequence: 2 });

    expect(old.closed).toHaveLength(1);
    expect(old.leases).toEqual([]);
    expect(fresh.leases).toEqual([2]);
    expect(calls).toEqual(["attach n1", "attach n1", "granted n1"]);
  });

  test("accept a report from an older session, because the fence decides its validity", () => {
    const all = sessions();
    const { leader, calls } = fakeLeader();
    all.serve(leader);
    const old = session("n1");
    all.attached(old.one);
    all.attached(session("n1").one);

    all.reports(old.one, [taskReport("a", 1)]);

    expect(calls.at(-1)).toBe("report n1");
  });
});

describe("a leader's sessions after a stall", () => {
  /** A fake quorum whose responses the test controls. */
  function quorum() {
    const asked: { readonly yes: () => void; readonly no: () => void }[] = [];
    const confirm = (): Promise<void> =>
      new Promise((resolve, reject) => asked.push({ yes: resolve, no: () => reject(new Error()) }));
    return { asked, confirm };
  }

  test("grant nothing until a quorum confirms leadership, and then grant the latest request", async () => {
    const { asked, confirm } = quorum();
    const all = sessions(confirm);
    all.serve(fakeLeader().leader);
    const { one, leases } = session("n1");
    all.attached(one);

    all.doubt();
    all.keepalive(one, { sequence: 1 });
    all.keepalive(one, { sequence: 2 });
    expect([leases, all.isDoubted]).toEqual([[], true]);
    asked[0]?.yes();
    await turns();

    expect([leases, all.isDoubted, asked.length]).toEqual([[2], false, 1]);
  });

  test("retry the confirmation on the next keepalive if no quorum responded", async () => {
    const { asked, confirm } = quorum();
    const all = sessions(confirm);
    all.serve(fakeLeader().leader);
    const { one, leases } = session("n1");
    all.attached(one);

    all.doubt();
    asked[0]?.no();
    await turns();
    all.keepalive(one, { sequence: 1 });
    expect([leases, all.isDoubted]).toEqual([[], true]);
    asked[1]?.yes();
    await turns();

    expect(leases).toEqual([1]);
  });

  test("ignore a confirmation that was requested before another stall", async () => {
    const { asked, confirm } = quorum();
    const all = sessions(confirm);
    all.serve(fakeLeader().leader);
    const { one, leases } = session("n1");
    all.attached(one);
    all.doubt();
    all.doubt();
    all.keepalive(one, { sequence: 1 });

    asked[0]?.yes();
    await turns();
    expect(leases).toEqual([]);
    asked[1]?.yes();
    await turns();

    expect(leases).toEqual([1]);
  });

  test("need no confirmation in a new term", () => {
    const all = sessions(() => new Promise(() => undefined));
    all.serve(fakeLeader().leader);
    const { one, leases } = session("n1");
    all.attached(one);
    all.doubt();

    all.serve(undefined);
    all.serve(fakeLeader().leader);
    all.keepalive(one, { sequence: 1 });

    expect(leases).toEqual([1]);
  });
});
