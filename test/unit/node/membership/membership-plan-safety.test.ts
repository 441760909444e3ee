// Property tests for membership planning. No planned change may risk the quorum, and planning must terminate.
import * as fc from "fast-check";
import { describe, expect, test } from "vitest";
import {
  type MemberView,
  type MembershipView,
  planMembership,
  votersAfter,
} from "../../../../src/node/membership/membership-plan.js";
import { changeMembership } from "../../../../src/raft/core/membership-change.js";
import { nodeId } from "../../../../src/raft/index.js";
import { learner, RULES } from "./member-views.js";

describe("for any observed membership", () => {
  const flag = fc.boolean();
  const ms = fc.constantFrom(0, 500, 5_000, 31_000, 400_000);
  const anyMember = fc.record({
    voter: flag,
    alive: flag,
    span: ms,
    caughtUp: flag,
    draining: flag,
    registered: flag,
    moved: flag,
    lostState: flag,
  });
  const views = fc
    .tuple(
      fc.array(anyMember, { minLength: 1, maxLength: 9 }),
      fc.constantFrom(1, 3, 5, 7),
      fc.boolean(),
    )
    .map(([generated, voters, hasJoiner]) => {
      const members = generated.map(({ span, moved, ...one }, at): MemberView => {
        const isLeader = at === 0;
        const alive = isLeader || one.alive;
        return {
          id: `n${at + 1}`,
          address: `n${at + 1}:1`,
          incarnation: 0,
          ...one,
          voter: isLeader || one.voter,
          alive,
          aliveForMs: isLeader ? Infinity : alive ? span : 0,
          silentForMs: alive ? 0 : span,
          lostState: !isLeader && one.lostState,
          announcedAddress: moved ? "elsewhere:1" : undefined,
        };
      });
      const nonMembers = hasJoiner ? [{ id: "n99", address: "n99:1", incarnation: 0 }] : [];
      const view: MembershipView = { leaderId: "n1", members, nonMembers };
      return { view, rules: { ...RULES, voters } };
    });

  test("a voter change has a live majority before and after, and keeps the leader", async () => {
    await fc.assert(
      fc.property(views, ({ view, rules }) => {
        const step = planMembership(view, rules);
        if (step === undefined) return;
        const byId = new Map(view.members.map((one) => [one.id, one]));
        const before = view.members.flatMap(({ id, voter: isVoter }) => (isVoter ? [id] : []));
        const after = votersAfter(before, step.changes);
        const isUnchanged =
          after.length === before.length && before.every((id) => after.includes(id));
        if (isUnchanged) return;
        const alive = (ids: readonly string[]) =>
          ids.filter((id) => {
            const one = byId.get(id);
            return one?.alive === true && one.aliveForMs >= rules.steadyMs;
          });
        expect(2 * alive(before).length).toBeGreaterThan(before.length);
        expect(2 * alive(after).length).toBeGreaterThan(after.length);
        expect(after).toContain("n1");
        // At most one voter is removed and one added per change.
        expect(before.filter((id) => !after.includes(id)).length).toBeLessThanOrEqual(1);
        const added = after.filter((id) => !before.includes(id));
        expect(added.length).toBeLessThanOrEqual(1);
        for (const id of added) {
          expect(byId.get(id)).toMatchObject({
            alive: true,
            caughtUp: true,
            draining: false,
            lostState: false,
          });
        }
        const staying = after.filter((id) => byId.get(id)?.draining !== true);
        if (added.length > 0) expect(staying.length).toBeLessThanOrEqual(rules.voters);
      }),
      { numRuns: 3_000 },
    );
  });

  test("Raft accepts the planned change", async () => {
    await fc.assert(
      fc.property(views, ({ view, rules }) => {
        const step = planMembership(view, rules);
        if (step === undefined) return;
        const membersWhere = (isVoter: boolean) =>
          view.members
            .filter((one) => one.voter === isVoter)
            .map(({ id, address }) => ({ id: nodeId(id), address }));
        const membership = {
          voters: membersWhere(true),
          outgoing: [],
          learners: membersWhere(false),
          learnersNext: [],
        };
        expect(typeof changeMembership(membership, step.changes)).not.toBe("string");
      }),
      { numRuns: 1_000 },
    );
  });

  test("applying the planned steps in sequence terminates", async () => {
    await fc.assert(
      fc.property(views, ({ view, rules }) => {
        let { members, nonMembers } = view;
        for (let steps = 0; ; steps += 1) {
          expect(steps).toBeLessThan(40);
          const step = planMembership({ leaderId: "n1", members, nonMembers }, rules);
          if (step === undefined) return;
          const voters = new Set(
            votersAfter(
              members.flatMap(({ id, voter: isVoter }) => (isVoter ? [id] : [])),
              step.changes,
            ),
          );
          for (const change of step.changes) {
            if (change.kind === "remove") {
              members = members.filter(({ id }) => id !== change.id);
              continue;
            }
            const { id, address } = change.member;
            nonMembers = nonMembers.filter((one) => one.id !== id);
            if (!members.some((one) => one.id === id)) {
              members = [...members, learner(id, { aliveForMs: 0, alive: false })];
            }
            members = members.map((one) => (one.id === id ? { ...one, address } : one));
          }
          members = members.map((one) => ({ ...one, voter: voters.has(one.id) }));
        }
      }),
      { numRuns: 1_000 },
    );
  });
});
