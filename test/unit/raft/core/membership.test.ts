// Tests how configurations are encoded, changed and tracked in the log.
import * as fc from "fast-check";
import { describe, expect, it } from "vitest";
import {
  decodeMembership,
  encodeMembership,
  InvariantViolation,
  logIndex,
  nodeId,
  term,
} from "../../../../src/raft/core/index.js";
import { MembershipLog } from "../../../../src/raft/core/membership-log.js";
import { changeMembership, leaveJoint } from "../../../../src/raft/core/membership-change.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import type { Entry, MemberChange, Membership } from "../../../../src/raft/core/index.js";

const ids = (names: string) => names.split("").map(nodeId);
const member = (name: string) => ({ id: nodeId(name), address: `host-${name}` });

function names(membership: Membership): string {
  const list = (members: Membership["voters"]) => members.map(({ id }) => id).join("");
  const { voters, outgoing, learners, learnersNext } = membership;
  return [voters, outgoing, learners, learnersNext].map(list).join("|");
}

function entry(index: number, membership: Membership): Entry {
  return {
    index: logIndex(index),
    term: term(1),
    kind: "membership",
    data: encodeMembership(membership),
  };
}

describe("a configuration", () => {
  it("survives an encoding round trip", async () => {
    const incarnation = fc.integer({ min: 1 });
    const member = fc.record(
      { id: fc.string().map(nodeId), address: fc.string(), incarnation },
      { requiredKeys: ["id", "address"] },
    );
    const members = fc.array(member);
    await fc.assert(
      fc.property(
        members,
        members,
        members,
        members,
        (voters, outgoing, learners, learnersNext) => {
          const membership = { voters, outgoing, learners, learnersNext };
          expect(decodeMembership(encodeMembership(membership))).toEqual(membership);
        },
      ),
    );
  });

  it.each(["", "{}", '{"version":2}', '{"version":1,"voters":[["a"]]}', "null", "\xff"])(
    "is not decoded from %j",
    (text) => {
      expect(() => decodeMembership(new TextEncoder().encode(text))).toThrow(InvariantViolation);
    },
  );
});

describe("a change", () => {
  const from = membershipOf(ids("ABC"), ids("L"));
  const addVoter = (name: string): MemberChange => ({ kind: "add-voter", member: member(name) });
  const addLearner = (name: string): MemberChange => ({
    kind: "add-learner",
    member: member(name),
  });
  const remove = (name: string): MemberChange => ({ kind: "remove", id: nodeId(name) });

  it.each<[string, MemberChange[], string]>([
    ["an added voter", [addVoter("D")], "ABCD|ABC|L|"],
    ["a promoted learner", [addVoter("L")], "ABCL|ABC||"],
    ["a removed voter", [remove("A")], "BC|ABC|L|"],
    ["a demoted voter", [addLearner("B")], "AC|ABC|L|B"],
    [
      "several changes at once",
      [addVoter("D"), addVoter("L"), remove("A"), addLearner("B")],
      "CDL|ABC||B",
    ],
    ["an added learner, which needs no joint consensus", [addLearner("M")], "ABC||LM|"],
    ["a removed learner", [remove("L")], "ABC|||"],
  ])("handles %s", (_, changes, expected) => {
    const changed = changeMembership(from, changes);
    expect(typeof changed === "string" ? changed : names(changed)).toBe(expected);
  });

  it("of only an address needs no joint consensus", () => {
    const moved = { id: nodeId("B"), address: "elsewhere" };
    const changed = changeMembership(from, [{ kind: "add-voter", member: moved }]);
    expect(typeof changed === "string" ? changed : changed.voters[1]).toEqual(moved);
    expect(typeof changed === "string" ? changed : changed.outgoing).toEqual([]);
  });

  it("turns demoted voters into learners when it leaves joint consensus", () => {
    const joint = changeMembership(from, [addLearner("B")]);
    expect(typeof joint === "string" ? joint : names(leaveJoint(joint))).toBe("AC||LB|");
  });
});

describe("a membership log", () => {
  const [oneVoter, twoVoters, threeVoters] = [ids("A"), ids("AB"), ids("ABC")].map((voters) =>
    membershipOf(voters),
  );

  function logWithChanges(): MembershipLog {
    if (oneVoter === undefined || twoVoters === undefined || threeVoters === undefined)
      throw new Error("unreachable");
    const log = new MembershipLog(oneVoter, logIndex(0));
    log.append([entry(3, twoVoters), entry(7, threeVoters)]);
    return log;
  }

  it("uses the latest configuration, committed or not", () => {
    expect(logWithChanges().current).toMatchObject({ index: 7, membership: threeVoters });
  });

  it("reverts to the previous configuration when the entry is truncated", () => {
    const log = logWithChanges();
    expect(log.truncateFrom(logIndex(8))).toBe(false);
    expect(log.truncateFrom(logIndex(7))).toBe(true);
    expect(log.current).toMatchObject({ index: 3, membership: twoVoters });
  });

  it("returns the configuration at a snapshot's index", () => {
    const log = logWithChanges();
    expect(log.at(logIndex(2))).toEqual(oneVoter);
    expect(log.at(logIndex(6))).toEqual(twoVoters);
    log.compactTo(logIndex(5));
    expect(log.at(logIndex(2))).toBeUndefined();
    expect(log.at(logIndex(6))).toEqual(twoVoters);
  });
});
