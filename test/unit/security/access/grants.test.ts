import { describe, expect, test } from "vitest";
import {
  callerText,
  mayForwardCalls,
  parseCaller,
} from "../../../../src/security/access/callers.js";
import {
  type Grant,
  grantsErrorOf,
  grantText,
  parseGrant,
  scopeOf,
} from "../../../../src/security/access/grants.js";

const granted = (grants: readonly Grant[]) => ({ kind: "granted", name: "ada", grants }) as const;

describe("a grant", () => {
  test("gives a right on the queues of every role that includes it", () => {
    const grants: readonly Grant[] = [
      { role: "submit", queues: ["mail"] },
      { role: "operate", queues: ["reports"] },
      { role: "read" },
    ];

    expect(scopeOf(grants, "submit")).toEqual(new Set(["mail", "reports"]));
    expect(scopeOf(grants, "operate")).toEqual(new Set(["reports"]));
    expect(scopeOf(grants, "read")).toBe("all");
    expect(scopeOf(grants, "admin")).toBeUndefined();
    expect(scopeOf(grants, "mesh")).toBeUndefined();
  });

  test("survives a text round trip", () => {
    for (const text of ["read", "submit:mail", "operate:mail,reports"]) {
      const grant = parseGrant(text);
      expect(grant && grantText(grant)).toBe(text);
    }
    expect(parseGrant("root")).toBeUndefined();
  });

  test.for([
    ["no role", [], "at least one role"],
    ["an admin role scoped to queues", [parseGrant("admin:mail")], "the whole mesh"],
    ["no queue after the colon", [parseGrant("read:")], "which must"],
    ["an invalid queue name", [parseGrant("read:a b")], "a b"],
    ["too many queues", [parseGrant(`read:${[...Array(21).keys()].join()}`)], "20"],
  ] as const)("is rejected for %s", ([, grants, message]) => {
    expect(grantsErrorOf(grants.flatMap((grant) => grant ?? []))).toContain(message);
  });
});

describe("the caller that a gateway forwards", () => {
  test("survives a round trip with any name", () => {
    const ada = { ...granted([{ role: "read", queues: ["mail"] }]), name: "Ada, \n ☃" };

    expect(parseCaller(callerText(ada))).toEqual(ada);
    expect(callerText(ada)).toMatch(/^[\x21-\x7e]+$/);
  });

  test.for([
    "",
    "%",
    "{}",
    "null",
    '{"name":"a","grants":[]}',
    '{"name":"a","grants":[{"role":1}]}',
  ])("is undefined if it cannot be parsed: %s", (text) => {
    expect(parseCaller(text)).toBeUndefined();
  });

  test("is trusted only from the mesh's own processes", () => {
    expect(mayForwardCalls(granted([{ role: "mesh" }]))).toBe(true);
    expect(mayForwardCalls(granted([{ role: "admin" }]))).toBe(false);
    const identity = (role: "gateway" | "client") => ({ mesh: "test", role, name: "x" });
    expect(mayForwardCalls({ kind: "certified", identity: identity("gateway") })).toBe(true);
    expect(mayForwardCalls({ kind: "certified", identity: identity("client") })).toBe(false);
    expect(mayForwardCalls({ kind: "anybody" })).toBe(true);
  });
});
