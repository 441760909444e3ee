// Tests `status --wait-ready` against scripted gateways.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { waitUntilReady } from "../../../src/cli/commands/cluster/wait-ready.js";
import { gatewayClient } from "../../../src/tooling/gateway-client.js";

const READY = { readiness: { ready: true, reasons: [] } };
const waiting = (reason: string) => ({ readiness: { ready: false, reasons: [reason] } });

let printed: string;
beforeEach(() => {
  printed = "";
  vi.spyOn(process.stderr, "write").mockImplementation((text) =>
    Boolean((printed += String(text))),
  );
});
afterEach(() => vi.restoreAllMocks());

function gatewayWith(respond: (url: string) => object | undefined, status = 200) {
  return gatewayClient("https://a:5000", (url) => {
    const body = respond(url as string);
    return body === undefined
      ? Promise.reject(new Error("connection refused"))
      : Promise.resolve(Response.json(body, { status }));
  });
}

test("waits through a restart of the gateway and a result that does not hold", async () => {
  const responses = [undefined, READY, waiting("copying: 10%"), waiting("copying: 90%")];

  await waitUntilReady(
    gatewayWith(() => (responses.length > 0 ? responses.shift() : READY)),
    60_000,
  );

  expect(responses).toEqual([]);
  expect(printed).toMatch(/^.*cannot reach a gateway.*\n.*waiting: copying: 10%\n/);
});

test("asks an upgraded machine if the gateway is older", async () => {
  const members = [{ address: "a:50051" }, { address: "b:50051" }, { address: "[::1]:50051" }];
  const bodies: Record<string, object> = {
    "https://a:5000/health": { status: "healthy" },
    "https://a:5000/cluster": { members },
    "https://[::1]:5000/health": READY,
  };

  const gateway = await waitUntilReady(
    gatewayWith((url) => bodies[url]),
    60_000,
  );

  expect(gateway.url).toBe("https://[::1]:5000");
});

test.each([
  ["the timeout", gatewayWith(() => waiting("n2 is down")), 0, /not ready after 0s: n2 is down/],
  ["only older gateways", gatewayWith(() => ({ members: [] })), 0, /older release/],
  ["a rejected token", gatewayWith(() => ({ code: "unauthenticated" }), 401), 600_000, /401/],
])("fails for %s", async (_, gateway, timeoutMs, message) => {
  await expect(waitUntilReady(gateway, timeoutMs)).rejects.toThrow(message);
});
