import { expect, test } from "vitest";
import { unreachableError } from "../../../src/cli/connect/gateway-client.js";

test.each([
  ["http://127.0.0.1:5000", true],
  ["http://localhost:5000", true],
  ["http://[::1]:5000", true],
  ["https://10.0.0.1:5000", false],
  ["https://mesh.example/queue", false],
])('an unreachable gateway at %s suggests "taskmesh up": %s', (base, suggestsUp) => {
  const { message } = unreachableError(base, new Error("fetch failed"));

  expect(message.includes("taskmesh up")).toBe(suggestsUp);
  expect(message).toContain("--url");
});
