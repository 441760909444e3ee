import { beforeEach, expect, test } from "vitest";
import { StepTimeoutError } from "../../../../src/worker/attempts/handler.js";
import { registerErrors } from "../../../../src/worker/attempts/workflow/error-classes.js";
import {
  restoreError,
  serializeError,
} from "../../../../src/worker/attempts/workflow/stored-errors.js";

type Class = new () => Error;

const registry = Reflect.get(globalThis, Symbol.for("taskmesh.errorClasses")) as Map<string, Class>;
const classNamed = (value: string, base: Class = Error): Class =>
  Object.defineProperty(class extends base {}, "name", { value });
const LOST_CLASS = expect.stringContaining("has lost its class") as unknown;

/** `loss` tests the copy's class, as a handler would, and returns what that has reported. */
function copyOf(json: string) {
  let loss: string | undefined;
  const error = restoreError(json, (found) => (loss = found));
  return { error, loss: () => error instanceof RangeError || loss };
}

const restore = (classes: string, name = "Error") =>
  copyOf(JSON.stringify({ name, message: "", "taskmesh:class": classes }));

beforeEach(() => registry.clear());

test.each(["e", "", "_Declined", "Declined2", "Declined$1"])(
  "a class that a bundler has named %j gets its literal name",
  (runtimeName) => {
    const Declined = classNamed(runtimeName);
    registerErrors({ Declined });

    expect([...registry]).toEqual([[Declined.name, Declined]]);
    expect(serializeError(new Declined())).toContain('"Declined,Error"');
    expect(restore("Declined,Error").error).toBeInstanceOf(Declined);
  },
);

test("keys tell apart the classes of two libraries, which keep their own names", () => {
  const [MailError, PayError] = [classNamed("ApiError"), classNamed("ApiError")];
  registerErrors({ MailError, PayError, FormerName: PayError });

  for (const type of [MailError, PayError]) {
    expect(copyOf(serializeError(new type())).error).toBeInstanceOf(type);
    expect(type.name).toBe("ApiError");
  }
  expect(restore("FormerName,Error").error).toBeInstanceOf(PayError);
});

test("an unregistered subclass is not taken for another class with its minified name", () => {
  const [Declined, Other] = [classNamed("e"), classNamed("t")];
  registerErrors({ Declined, Other });

  for (const name of ["e", "t"]) {
    const thrown = Object.assign(new (classNamed(name, Declined))(), { name: "Declined" });
    const { error, loss } = copyOf(serializeError(thrown));
    expect(error).toBeInstanceOf(Declined);
    expect(loss()).toEqual(LOST_CLASS);
  }
  expect(copyOf(serializeError(new Other())).error).toBeInstanceOf(Other);
});

test("an error that was stored under a minified name is restored by its own name", () => {
  const Declined = classNamed("n");
  registerErrors({ Declined });

  expect(restore("e,Error", "Declined").error).toBeInstanceOf(Declined);
  expect(restore("?,Error", "Declined").error).toBeInstanceOf(Declined);
  expect(restore("Xe,Error", "StepTimeoutError").error).toBeInstanceOf(StepTimeoutError);
  expect(restore("t,e,Error", "Declined").loss()).toEqual(LOST_CLASS);
  expect(restore("n,Error", "n").loss()).toEqual(LOST_CLASS);
});

test("a class without a key is rejected with the rewrite", () => {
  expect(() => registerErrors(classNamed("SoldOut") as never)).toThrow(
    "write registerErrors({ SoldOut })",
  );
});

test.for([
  null,
  "Declined",
  [[TypeError]],
  new Error("x"),
  { Declined: undefined },
  { "a,b": TypeError },
])("registerErrors rejects %o", (given) => {
  expect(() => registerErrors(given as never)).toThrow("registerErrors({ CardDeclined })");
});
