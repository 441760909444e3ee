// Tests GET /statistics.
import { afterEach, beforeEach, describe, expect, it } from "vitest";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;
beforeEach(async () => {
  mesh = await FakeMesh.start({ retryForMs: 200 });
});
afterEach(() => mesh.close());

describe("the statistics", () => {
  it("are time series with per-second rates, and null for unknown values", async () => {
    const response = await mesh.app.inject("/statistics");

    expect(response.json()).toMatchObject({
      stepMs: 10_000,
      fromMs: 1_700_000_000_000,
      all: {
        pending: [null, 3],
        oldestWaitingMs: [null, 1_200],
        submittedPerSecond: [null, 2.5],
        waitingMs: { p50: [null, 4], p95: [null, 90], p99: [null, 120] },
      },
      queues: { default: { pending: [null, 3] } },
      types: {},
    });
  });

  it("can be requested for a window and for one queue or type", async () => {
    await mesh.app.inject("/statistics");
    await mesh.app.inject("/statistics?window=5m&queue=mail");
    await mesh.app.inject("/statistics?window=90s&type=resize");

    expect(mesh.node("n1").statistics).toEqual([
      { windowMs: 3_600_000, queue: "", type: "" },
      { windowMs: 300_000, queue: "mail", type: "" },
      { windowMs: 90_000, queue: "", type: "resize" },
    ]);
  });

  it.each([
    "window=2h",
    "window=soon",
    "queue=%20",
    "type=",
    "step=1",
    "from=soon",
    "from=1h&to=2h",
    "to=1h",
    "step=1s&from=1h",
    "points=0&from=1h",
  ])("are rejected for %s, naming the field", async (query) => {
    const response = await mesh.app.inject(`/statistics?${query}`);

    expect(response.statusCode).toBe(422);
    expect(response.json()).toMatchObject({ field: query.split("=")[0] });
  });
});
