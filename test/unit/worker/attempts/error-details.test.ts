// Tests the details of a handler's error: its code and the errors that it wraps.
import { expect, test } from "vitest";
import { ErrorRelation } from "../../../../src/gen/mesh/v1/task.js";
import {
  failureOf,
  MAX_WRAPPED_ERRORS,
  MAX_WRAPPED_MESSAGE_LENGTH,
} from "../../../../src/worker/attempts/outcome.js";
import {
  restoreError,
  serializeError,
} from "../../../../src/worker/attempts/workflow/stored-errors.js";

const { CAUSE, MEMBER } = ErrorRelation;

function causesOf(thrown: unknown): unknown[] {
  const { causes = [] } = failureOf(thrown).error.details ?? {};
  return causes.map(({ relation, depth, name, message, code }) => [
    relation,
    depth,
    name,
    message,
    code,
  ]);
}

test("a plain error has no details", () => {
  expect(failureOf(new Error("plain")).error).not.toHaveProperty("details");
});

test("causes and members are listed depth first", () => {
  const members = [
    new RangeError("one", { cause: "why" }),
    Object.assign(new Error("two"), { code: 7 }),
  ];

  expect(causesOf(new Error("outer", { cause: new AggregateError(members, "both") }))).toEqual([
    [CAUSE, 1, "AggregateError", "both", ""],
    [MEMBER, 2, "RangeError", "one", ""],
    [CAUSE, 3, "NonError", "why", ""],
    [MEMBER, 2, "Error", "two", "7"],
  ]);
});

test("only the name, message and code of a cause are kept", () => {
  const cause = { code: "E_AUTH", headers: { authorization: "secret" } };

  expect(causesOf(new Error("outer", { cause }))).toEqual([[CAUSE, 1, "NonError", "", "E_AUTH"]]);
});

test("an empty message is filled from the members, but not in a step's replayed error", () => {
  const error = new AggregateError([new Error("one"), new Error("two")]);

  expect(failureOf(error).error.message).toBe("one; two");
  expect(restoreError(serializeError(error), () => undefined)).toMatchObject({ message: "" });
});

test("a cycle lists each error once", () => {
  const inner = new Error("inner");
  const outer = new AggregateError([inner, inner], "outer");
  inner.cause = outer;

  expect(causesOf(outer)).toEqual([[MEMBER, 1, "Error", "inner", ""]]);
});

test("endless chains and huge lists are limited", () => {
  const endless = (): object => ({
    message: "x".repeat(10_000),
    get cause(): object {
      return endless();
    },
  });
  const errors: unknown[] = [];
  errors.length = 2 ** 32 - 1;

  const { causes = [] } = failureOf(endless()).error.details ?? {};

  expect(causes).toHaveLength(MAX_WRAPPED_ERRORS);
  expect(causes[0]?.message).toHaveLength(MAX_WRAPPED_MESSAGE_LENGTH);
  expect(causesOf(Object.assign(new Error("sparse"), { errors }))).toEqual([]);
});

test("getters and proxies that throw do not hide the error", () => {
  const { proxy, revoke } = Proxy.revocable([], {});
  revoke();
  const error = Object.assign(new Error("outer", { cause: proxy }), { errors: proxy });
  Object.defineProperty(error, "code", {
    get(): never {
      throw new Error("hostile");
    },
  });

  expect(failureOf(error).error).toMatchObject({ message: "outer", details: { code: "" } });
  expect(causesOf(error)).toEqual([[CAUSE, 1, "NonError", "", ""]]);
});
