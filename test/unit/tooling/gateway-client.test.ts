import { expect, test } from "vitest";
import { unreachableError } from "../../../src/tooling/gateway-client.js";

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

test("an expired gateway certificate is reported with its remedy", () => {
  const cause = Object.assign(new Error("expired"), { code: "CERT_HAS_EXPIRED" });

  const { message } = unreachableError("https://a:5000", new Error("fetch failed", { cause }));

  expect(message).toMatch(/expired: run "taskmesh certs renew"/);
});
