import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { ChangeTokensCommand } from "../../../../src/gen/mesh/v1/command.js";
import { Token } from "../../../../src/gen/mesh/v1/token.js";
import { type Change, TokenRoster } from "../../../../src/node/leadership/tokens/token-roster.js";
import { TokenTable } from "../../../../src/queue/state/token-table.js";

const TOKEN = { ...Token.decode(new Uint8Array()), id: "0123456789ab" };

beforeEach(() => void vi.useFakeTimers());
afterEach(() => vi.useRealTimers());

function leaderOf(table: TokenTable): TokenRoster {
  return new TokenRoster({ table, memberIds: () => ["n1"] });
}

function commit(table: TokenTable, index: number, change: Change | undefined): void {
  const value = { ...ChangeTokensCommand.decode(new Uint8Array()), ...change };
  table.apply(index, { commands: [{ kind: { $case: "changeTokens", value } }] });
}

/** The table of a node that has loaded the snapshot of a leader with one gateway. */
function inheritedTable(): TokenTable {
  const [table, restored] = [new TokenTable(), new TokenTable()];
  const former = leaderOf(table);
  for (const follower of ["n1", "gateway"]) former.record({ follower, fileTokens: [] });
  commit(table, 1, former.gatewayChanges());
  restored.restore(table.toSnapshot());
  return restored;
}

test("a new leader expects a logged gateway until it has had 10 s to call", () => {
  const table = inheritedTable();
  const roster = leaderOf(table);
  vi.advanceTimersByTime(60_000);
  roster.onLeadershipChange();
  vi.advanceTimersByTime(10_000);
  expect([roster.expectedFollowers(), roster.gatewayChanges()]).toEqual([
    ["n1", "gateway"],
    undefined,
  ]);

  vi.advanceTimersByTime(1);
  commit(table, 2, roster.gatewayChanges());

  expect([roster.expectedFollowers(), table.toSnapshot()]).toEqual([["n1"], []]);
});

test("a new leader keeps an added token until it has seen the gateway's file", () => {
  const table = inheritedTable();
  commit(table, 2, { added: [TOKEN] });
  const roster = leaderOf(table);

  roster.record({ follower: "n1", fileTokens: [TOKEN] });
  expect(roster.filedTokens()).toBeUndefined();
  roster.record({ follower: "gateway", fileTokens: [TOKEN] });
  expect(roster.filedTokens()).toEqual({ filedIds: [TOKEN.id] });
});
