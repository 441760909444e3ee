// Tests which signals make a node consider a member unreachable.
import { expect, test } from "vitest";
import { isReachable, type ReachabilityInputs } from "../../../../src/node/reads/cluster-view.js";

const HEALTHY: ReachabilityInputs = {
  isSelf: false,
  recentActive: true,
  isUnprovenVoter: false,
  isConnected: true,
  worker: { connected: true, silent: false },
};

test.each<[string, Partial<ReachabilityInputs>, boolean]>([
  ["a member that responds is reachable", {}, true],
  [
    "a member is reachable just after the leader resets its activity flags",
    { recentActive: false },
    true,
  ],
  [
    "a member is reachable before its worker attaches to a new leader",
    { recentActive: false, worker: undefined },
    true,
  ],
  [
    "a frozen former leader that stays connected is unreachable",
    { recentActive: false, isUnprovenVoter: true, worker: undefined },
    false,
  ],
  ["a node that is not the leader relies on the connection", { recentActive: undefined }, true],
  [
    "the node itself is always reachable",
    { isSelf: true, recentActive: false, isConnected: false },
    true,
  ],
  [
    "a member with no connection and no response is unreachable",
    { recentActive: false, isConnected: false },
    false,
  ],
  [
    "a frozen member that stays connected but lets its lease expire is unreachable",
    { recentActive: false, worker: { connected: true, silent: true } },
    false,
  ],
  [
    "a silent member whose worker stream has closed is unreachable",
    { recentActive: false, worker: { connected: false, silent: false } },
    false,
  ],
])("%s", (_name, signals, expected) => {
  expect(isReachable({ ...HEALTHY, ...signals })).toBe(expected);
});
