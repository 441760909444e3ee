import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { KnownTypes } from "../../../../src/queue/leader/requests/known-types.js";

const handled = new Set<string>();
let types: KnownTypes;

beforeEach(() => {
  vi.useFakeTimers();
  handled.clear();
  types = new KnownTypes({
    workers: { handles: (type) => handled.has(type), types: () => [...handled] },
    acceptUnknown: false,
    monotonicMs: () => Date.now(),
  });
});
afterEach(() => vi.useRealTimers());

/** Starts waiting for a type. `outcomeSoFar` returns the current state of the wait. */
function startWaiting(type: string): { readonly outcomeSoFar: () => string } {
  let outcomeSoFar = "waits";
  types.waitForWorkers([{ type }]).then(
    () => (outcomeSoFar = types.accepts(type) ? "taken" : "unknown"),
    (error: unknown) => (outcomeSoFar = String(error)),
  );
  return { outcomeSoFar: () => outcomeSoFar };
}

function attach(type: string): void {
  handled.add(type);
  types.onWorkerAttached();
}

describe("a type that no node handles", () => {
  test("is awaited while nodes may still be attaching to a new leader", async () => {
    const early = startWaiting("mail");
    await vi.advanceTimersByTimeAsync(1_000);
    expect(early.outcomeSoFar()).toBe("waits");

    attach("mail");
    await vi.advanceTimersByTimeAsync(0);
    expect(early.outcomeSoFar()).toBe("taken");
  });

  test("is unknown once the wait limit has passed", async () => {
    const early = startWaiting("mail");
    await vi.advanceTimersByTimeAsync(1_500);
    expect(early.outcomeSoFar()).toBe("unknown");

    const late = startWaiting("mail");
    await vi.advanceTimersByTimeAsync(0);
    expect(late.outcomeSoFar()).toBe("unknown");
  });

  test("is awaited again after a node detaches", async () => {
    await vi.advanceTimersByTimeAsync(60_000);
    types.onWorkerDetached();
    const call = startWaiting("mail");
    await vi.advanceTimersByTimeAsync(1_000);
    expect(call.outcomeSoFar()).toBe("waits");
    types.onWorkerDetached();
    await vi.advanceTimersByTimeAsync(1_000);
    expect(call.outcomeSoFar()).toBe("waits");

    await vi.advanceTimersByTimeAsync(500);
    expect(call.outcomeSoFar()).toBe("unknown");
  });

  test("fails when leadership is lost, so that the next leader handles it", async () => {
    const call = startWaiting("mail");
    types.close();
    await vi.advanceTimersByTimeAsync(0);

    expect(call.outcomeSoFar()).toContain("is no longer the leader");
  });
});

test("a rejection neither lists nor suggests the fallback type", () => {
  attach("*");
  attach("mail");

  expect(types.rejectionMessage("x")).toBe(
    'no active worker handles type "x": known types: mail; start a worker for it first',
  );
});
