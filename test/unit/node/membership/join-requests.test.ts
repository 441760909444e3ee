// Tests the admission of processes that request to join without a log.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { JoinRequests } from "../../../../src/node/membership/join-requests.js";

const n4 = { id: "n4", address: "n4:1", process: "a" };
const obstacle = (): string => "a majority does not answer";

let joinRequests: JoinRequests;
beforeEach(() => {
  vi.useFakeTimers();
  joinRequests = new JoinRequests();
});
afterEach(() => vi.useRealTimers());

describe("a process that requests to join", () => {
  test("is admitted once the membership change commits", async () => {
    const response = joinRequests.add(n4, obstacle);
    expect(joinRequests.all()).toMatchObject([n4]);

    joinRequests.markAdmitted("n4");

    expect(await response).toBeUndefined();
    expect(joinRequests.has("n4")).toBe(false);
  });

  test("receives the obstacle after a timeout, and its request is dropped", async () => {
    const response = joinRequests.add(n4, obstacle);

    await vi.advanceTimersByTimeAsync(2_001);

    expect(await response).toBe("a majority does not answer");
    expect(joinRequests.has("n4")).toBe(false);
    joinRequests.markAdmitted("n4");
  });

  test("supersedes its earlier request when it sends another", async () => {
    const first = joinRequests.add(n4, obstacle);
    const second = joinRequests.add(n4, obstacle);
    joinRequests.markAdmitted("n4");

    expect(await first).toBe("superseded by a newer request from the same process");
    expect(await second).toBeUndefined();
  });

  test("is rejected while another process with the same id is joining or was just admitted", async () => {
    const first = joinRequests.add(n4, obstacle);
    const rival = { ...n4, process: "b" };
    expect(await joinRequests.add(rival, obstacle)).toBe("another process is joining as n4");

    joinRequests.markAdmitted("n4");
    await first;
    expect(await joinRequests.add(rival, obstacle)).toBe("another process is joining as n4");

    // The first process never came up, because its folder was wiped again.
    await vi.advanceTimersByTimeAsync(10_001);
    const retried = joinRequests.add(rival, obstacle);
    joinRequests.markAdmitted("n4");
    expect(await retried).toBeUndefined();
  });
});
