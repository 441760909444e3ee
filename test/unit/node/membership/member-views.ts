// Builds the leader's view of a member for tests. Members are healthy by default.
import type {
  MemberView,
  MembershipRules,
} from "../../../../src/node/membership/membership-plan.js";

export const RULES: MembershipRules = {
  voters: 3,
  steadyMs: 1_000,
  replaceVoterAfterMs: 30_000,
  removeLearnerAfterMs: 300_000,
};

export const LONG_MS = 3_600_000;

function member(id: string, overrides: Partial<MemberView> = {}): MemberView {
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
    announcedAddress: undefined,
    lostState: false,
    ...overrides,
  };
}

export const voter = (id: string, overrides: Partial<MemberView> = {}): MemberView =>
  member(id, overrides);
export const learner = (id: string, overrides: Partial<MemberView> = {}): MemberView =>
  member(id, { voter: false, ...overrides });
