// Tests which responses count towards a pre-vote.
import { expect, it } from "vitest";
import { term } from "../../../../src/raft/core/index.js";
import { A, B, C, start, processAll } from "../../../support/raft-lone-server.js";

it("a pre-vote granted for an earlier term does not count", () => {
  const server = start([1], 1);
  server.core.campaign();
  const response = { kind: "vote-response", to: A, preVote: true, offersLog: false } as const;
  // given a pre-vote for term 2, then one for term 3 because another server is already in term 2
  server.core.step({ ...response, from: C, term: term(2), granted: false });
  server.core.campaign();
  processAll(server);
  // when B's grant of the first arrives late
  server.core.step({ ...response, from: B, term: term(2), granted: true });
  // then it stays a pre-candidate until B grants the second
  expect(server.core.status()).toMatchObject({ role: "pre-candidate", term: 2 });
  server.core.step({ ...response, from: B, term: term(3), granted: true });
  expect(server.core.status()).toMatchObject({ role: "candidate", term: 3 });
});
