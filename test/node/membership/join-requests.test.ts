// Tests the admission of processes that request to join without a log.
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { JoinRequests } from "../../../src/node/membership/join-requests.js";

const n4 = { id: "n4", address: "n4:1", process: "a" };
const obstacle = (): string => "a majority does not answer";

let leader: JoinRequests;
beforeEach(() => {
  vi.useFakeTimers();
  leader = new JoinRequests();
});
afterEach(() => vi.useRealTimers());

describe("a process that requests to join", () => {
  test("is admitted once the membership change commits", async () => {
    const response = leader.add(n4, obstacle);
    expect(leader.all()).toMatchObject([n4]);

    leader.markAdmitted("n4");

    expect(await response).toBeUndefined();
    expect(leader.has("n4")).toBe(false);
  });

  test("receives the obstacle after a timeout, and its request is dropped", async () => {
    const response = leader.add(n4, obstacle);

    await vi.advanceTimersByTimeAsync(2_001);

    expect(await response).toBe("a majority does not answer");
    expect(leader.has("n4")).toBe(false);
    leader.markAdmitted("n4");
  });

  test("supersedes its earlier request when it sends another", async () => {
    const first = leader.add(n4, obstacle);
    const second = leader.add(n4, obstacle);
    leader.markAdmitted("n4");

    expect(await first).toBe("superseded by a newer request from the same process");
    expect(await second).toBeUndefined();
  });

  test("is rejected while another process with the same id is joining or was just admitted", async () => {
    const first = leader.add(n4, obstacle);
    const rival = { ...n4, process: "b" };
    expect(await leader.add(rival, obstacle)).toBe("another process is joining as n4");

    leader.markAdmitted("n4");
    await first;
    expect(await leader.add(rival, obstacle)).toBe("another process is joining as n4");

    // The first process never came up, because its folder was wiped again.
    await vi.advanceTimersByTimeAsync(10_001);
    const retried = leader.add(rival, obstacle);
    leader.markAdmitted("n4");
    expect(await retried).toBeUndefined();
  });
});
