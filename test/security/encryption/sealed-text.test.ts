// Tests that ciphertext decrypts only with its key and for its original owner and field.
import { randomBytes } from "node:crypto";
import { describe, expect, test } from "vitest";
import {
  isSealed,
  NotGenuine,
  openText,
  sealText,
} from "../../../src/security/encryption/sealed-text.js";

const key = { id: "a1", secret: randomBytes(32) };
const place = { owner: "task 1", field: "data" };
const seal = (text: string) => sealText(text, key, place, "whole");

test.each([
  ["nothing", ""],
  ["short text", '"Hello"'],
  ["long text", "ä€😀".repeat(1_000)],
])("survives an encryption round trip: %s", (_, text) => {
  for (const extent of ["whole", "in-pieces"] as const) {
    const sealed = sealText(text, key, place, extent);

    expect(isSealed(sealed)).toBe(true);
    expect(openText(sealed, key, place)).toBe(text);
  }
});

test("ciphertext is not valid JSON, so the two cannot be confused", () => {
  expect(() => JSON.parse(seal('"Hello"')) as unknown).toThrow(SyntaxError);
  expect(isSealed(JSON.stringify(seal("x")))).toBe(false);
});

describe("decryption fails", () => {
  const other = { id: "a1", secret: randomBytes(32) };

  test.each([
    ["with a different key that has the same id", other, place],
    ["for another task", key, { ...place, owner: "task 2" }],
    ["for another field of the same task", key, { ...place, field: "result" }],
  ])("%s", (_, opener, where) => {
    expect(() => openText(seal('"Hello"'), opener, where)).toThrow(NotGenuine);
  });

  test("if any character is changed or the text is truncated", () => {
    const sealed = seal('"Hello"');
    const begin = sealed.lastIndexOf(".") + 1;
    for (let at = begin; at < sealed.length - 1; at += 1) {
      const changed = sealed.slice(0, at) + (sealed[at] === "A" ? "B" : "A") + sealed.slice(at + 1);
      expect(() => openText(changed, key, place)).toThrow(NotGenuine);
    }
    expect(() => openText(sealed.slice(0, -4), key, place)).toThrow(NotGenuine);
  });

  test("if pieces are reordered", () => {
    const sealed = sealText("x".repeat(2_000), key, place, "in-pieces");
    const [head = "", id = "", first = "", second = "", third = "", ...rest] = sealed.split(".");

    const swapped = [head, id, first, third, second, ...rest].join(".");
    expect(() => openText(swapped, key, place)).toThrow(NotGenuine);
  });
});

test("truncated piecewise ciphertext decrypts up to the last whole character", () => {
  const text = "€".repeat(1_000);
  const sealed = sealText(text, key, place, "in-pieces");

  const lengths = [200, 1_024, 3_000].map((length) => {
    const opened = openText(sealed.slice(0, length), key, place);
    expect(text.startsWith(opened)).toBe(true);
    return opened.length;
  });
  expect(lengths).toEqual([32, 192, 672]);
});

test("encryption is deterministic for one owner and field, and differs for another", () => {
  expect(seal("x")).toBe(seal("x"));
  expect(seal("x")).not.toBe(sealText("x", key, { ...place, owner: "task 2" }, "whole"));
});
