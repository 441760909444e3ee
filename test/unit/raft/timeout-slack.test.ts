import { describe, expect, test } from "vitest";
import { logIndex, term } from "../../../src/raft/core/index.js";
import { TimeoutSlack } from "../../../src/raft/timeout-slack.js";
import { A, B, C, elect, start, processAll } from "../../support/raft-lone-server.js";

type Server = ReturnType<typeof start>;
type Core = Server["core"];

describe("slack", () => {
  function setUp() {
    const slack = new TimeoutSlack(50, 12);
    let nowMs = 0;
    const tick = (times: number, intervalMs: number) => {
      for (let count = 0; count < times; count += 1) slack.tick((nowMs += intervalMs));
      return slack.slackMs;
    };
    tick(1, 0);
    return { slack, tick };
  }

  test("is zero while timers are about on time", () => {
    expect(setUp().tick(100, 55)).toBe(0);
  });

  test("follows sustained delays, up to ten election timeouts, and then decays", () => {
    const { tick } = setUp();
    expect([tick(3, 260), tick(5, 5_000), tick(1_200, 50)]).toEqual([1_600, 6_000, 0]);
  });

  test("stays below one election timeout after a single long pause", () => {
    expect(setUp().tick(1, 30_000)).toBe(320);
  });

  test("rises immediately for a large message, and tells when the peers should know", () => {
    const { slack, tick } = setUp();
    const isNews = [4e6, 4e6, 16e6, 64e6].map((bytes) => slack.expectLargeMessage(bytes));
    expect(isNews).toEqual([true, false, true, false]);
    expect([slack.delayMs, tick(1, 50)]).toEqual([390, 3_096]);
  });

  test("lasts while a large message arrives and is handled, and no longer", () => {
    const { slack, tick } = setUp();
    for (let chunk = 0; chunk < 50; chunk += 1) {
      slack.expectLargeMessage(16e6);
      expect(tick(4, 50)).toBeGreaterThan(3_000);
    }
    const whileHandled = [tick(1, 700), tick(4, 50), tick(1, 300), tick(5, 50)];

    expect(Math.min(...whileHandled)).toBeGreaterThan(3_000);
    expect(tick(1, 50)).toBe(0);
  });

  test("keeps the earlier delay of a busy server after a large message", () => {
    const { slack, tick } = setUp();
    const before = tick(10, 150);
    slack.expectLargeMessage(16e6);

    expect([before, tick(6, 150)]).toEqual([720, 720]);
  });

  test("omits the delay of a peer while it is ignored", () => {
    const { slack, tick } = setUp();
    slack.recordPeerDelay(B, 100);
    slack.ignorePeers([B]);
    expect(tick(1, 50)).toBe(0);
    slack.ignorePeers([]);
    expect(tick(1, 50)).toBe(800);
  });

  test("includes a peer's delay until the peer recovers or has long been silent", () => {
    const { slack, tick } = setUp();
    slack.recordPeerDelay(B, 100);
    expect(tick(200, 50)).toBe(800);
    expect(tick(200, 50)).toBe(0);
    slack.recordPeerDelay(B, 100);
    slack.recordPeerDelay(B, 0);
    expect(tick(1, 50)).toBe(0);
  });
});

describe("with 30 ticks of slack and an election timeout of 10", () => {
  function ticksUntil(server: Server, isDone: (core: Core) => boolean, slackTicks = 30) {
    server.core.setSlack(slackTicks);
    let ticks = 0;
    for (; !isDone(server.core) && ticks < 1_000; ticks += 1) {
      server.core.tick();
      processAll(server);
    }
    return ticks;
  }
  const isCampaigning = (core: Core) => core.status().role === "pre-candidate";

  function follower() {
    const server = start([], 1);
    const heartbeat = { from: B, to: A, term: term(1), commit: logIndex(0), readRound: 0 };
    server.core.step({ kind: "heartbeat", ...heartbeat });
    processAll(server);
    return server;
  }

  function grants(server: Server, { preVote }: { preVote: boolean }) {
    const log = { lastLogIndex: logIndex(9), lastLogTerm: term(1) };
    const request = { from: C, to: A, term: term(2), preVote, transfer: false };
    server.core.step({ kind: "vote-request", ...request, ...log });
    return processAll(server).some((one) => one.kind === "vote-response" && one.granted);
  }

  test("a follower waits 40 ticks for a silent leader", () => {
    expect(ticksUntil(follower(), isCampaigning)).toBe(40);
  });

  describe("if each tick is 5 ticks late", () => {
    function turnsUntil(server: Server, isDone: (core: Core) => boolean) {
      server.core.setSlack(30);
      let turns = 0;
      for (; !isDone(server.core) && turns < 1_000; turns += 1) {
        server.core.tick(6);
        processAll(server);
      }
      return turns;
    }

    test("a follower's slack passes in 5 turns, and its timeout in 10 more", () => {
      expect(turnsUntil(follower(), isCampaigning)).toBe(15);
    });

    test("a follower supports another candidate after the same time", () => {
      const server = follower();

      expect(turnsUntil(server, () => grants(server, { preVote: true }))).toBe(15);
    });

    test("a leader's slack passes in 6 turns, of half a timeout each", () => {
      const server = start([], 0);
      elect(server);
      turnsUntil(server, (core) => core.isQuorumOverdue());

      expect(turnsUntil(server, (core) => core.status().role !== "leader")).toBe(6);
    });
  });

  test("a follower that has granted a pre-vote also votes, although its slack has grown since", () => {
    const server = follower();
    expect(grants(server, { preVote: false })).toBe(false);
    expect(ticksUntil(server, () => grants(server, { preVote: true }))).toBe(40);

    server.core.setSlack(60);

    expect([grants(server, { preVote: true }), grants(server, { preVote: false })]).toEqual([
      false,
      true,
    ]);
  });

  test("a single pause of any length leaves a follower 10 ticks to read its messages", () => {
    const server = follower();
    server.core.setSlack(30);
    server.core.tick(1_000);

    expect(ticksUntil(server, isCampaigning)).toBe(10);
  });

  test("a follower does not wait for a leader whose process has exited", () => {
    const server = follower();
    server.core.reportExited(B);
    expect(ticksUntil(server, isCampaigning)).toBe(2);
  });

  test("a pre-vote without responses is repeated after 10 ticks", () => {
    const server = follower();
    ticksUntil(server, isCampaigning);

    for (let count = 0; count < 10; count += 1) server.core.tick();

    expect(processAll(server).map(({ kind }) => kind)).toEqual(["vote-request", "vote-request"]);
  });

  describe("a candidate that has no leader to wait for", () => {
    function candidate() {
      const server = start([], 0);
      ticksUntil(server, isCampaigning);
      const response = { from: B, to: A, term: term(1), offersLog: false };
      const respond = (preVote: boolean, granted: boolean) => {
        server.core.step({ kind: "vote-response", ...response, preVote, granted });
        processAll(server);
      };
      respond(true, true);
      return { server, respond };
    }

    test("waits 40 ticks for a slow voter", () => {
      expect(ticksUntil(candidate().server, isCampaigning)).toBe(40);
    });

    test("repeats a split vote after 10 ticks", () => {
      const { server, respond } = candidate();
      respond(false, false);

      expect(ticksUntil(server, isCampaigning)).toBe(10);
    });
  });

  test("the first election is not delayed", () => {
    expect(ticksUntil(start([], 0), isCampaigning)).toBe(10);
  });

  test("a leader reports a missing quorum at the time when it would have stepped down without slack", () => {
    const [plain, slow] = [start([], 0), start([], 0)];
    elect(plain);
    elect(slow);
    const hasSteppedDown = (core: Core) => core.status().role !== "leader";

    expect(ticksUntil(slow, (core) => core.isQuorumOverdue())).toBe(
      ticksUntil(plain, hasSteppedDown, 0),
    );
    expect(ticksUntil(slow, hasSteppedDown)).toBe(30);
  });
});
