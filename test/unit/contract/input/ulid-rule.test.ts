import { isValid, ulid } from "ulid";
import { expect, test } from "vitest";
import { isUlid } from "../../../../src/contract/input/identifiers.js";

test.each([
  ulid(),
  ulid().toLowerCase(),
  "",
  "01HNZX8JGFACFA36RBXDHEQN6",
  "01HNZX8JGFACFA36RBXDHEQN6EE",
  "01HNZX8JGFACFA36RBXDHEQN6I",
  "01HNZX8JGFACFA36RBXDHEQN6\n",
  "01HNZX8JGFACFA36RBXDHEQN6é",
])("agrees with the ULID package on whether %j is valid", (text) => {
  expect(isUlid(text)).toBe(isValid(text));
});
