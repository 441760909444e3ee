// Builds the leader's view of a member for tests. Members are healthy by default.
import type { MemberSight, MembershipRules } from "../../../src/node/membership/membership-plan.js";

export const RULES: MembershipRules = {
  voters: 3,
  steadyMs: 1_000,
  replaceVoterAfterMs: 30_000,
  removeLearnerAfterMs: 300_000,
};

export const LONG_MS = 3_600_000;

function member(id: string, more: Partial<MemberSight> = {}): MemberSight {
  return {
    id,
    address: `${id}:1`,
    incarnation: 0,
    voter: true,
    alive: true,
    aliveForMs: LONG_MS,
    silentForMs: 0,
    caughtUp: true,
    draining: false,
    registered: true,
    saysAddress: undefined,
    lostState: false,
    ...more,
  };
}

export const voter = (id: string, more: Partial<MemberSight> = {}): MemberSight => member(id, more);
export const learner = (id: string, more: Partial<MemberSight> = {}): MemberSight =>
  member(id, { voter: false, ...more });
