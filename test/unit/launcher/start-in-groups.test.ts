// Tests the order in which `up` starts its children, and what delays later groups.
import { describe, expect, test, vi } from "vitest";
import {
  type GroupProgress,
  type GroupStartOptions,
  type Startable,
  startInGroups,
} from "../../../src/launcher/mesh/readiness.js";

/** A fake child controlled by the test. */
class FakeChild implements Startable {
  hasStarted = false;
  run: () => void = () => undefined;
  exit: () => void = () => undefined;
  becomeReady: () => void = () => undefined;
  fail: (reason: string) => void = () => undefined;
  readonly #isRunning = new Promise<boolean>((resolve) => {
    this.run = () => resolve(true);
    this.exit = () => resolve(false);
  });

  constructor(readonly name: string) {}

  start(): Promise<void> {
    this.hasStarted = true;
    return new Promise((resolve, reject) => {
      this.becomeReady = resolve;
      this.fail = (reason) => reject(new Error(reason));
    });
  }

  waitUntilRunning(): Promise<boolean> {
    return this.#isRunning;
  }
}

function startChildren(count: number, options: Partial<GroupStartOptions> = {}) {
  const children = Array.from({ length: count }, (_, at) => new FakeChild(`n${at + 1}`));
  const progress: GroupProgress[] = [];
  let outcome = "under way";
  const start = startInGroups(children, {
    groupSize: 2,
    firstGroupSize: 3,
    check: () => undefined,
    onGroup: (update) => void progress.push(update),
    ...options,
  });
  start.then(
    () => (outcome = "ready"),
    (error: unknown) => (outcome = String(error)),
  );
  const startedNames = (): string[] =>
    children.filter(({ hasStarted }) => hasStarted).map(({ name }) => name);
  return { children, progress, startedNames, outcome: () => outcome };
}

describe("children that start in groups", () => {
  test("start each group once the previous group is running", async () => {
    const { children, startedNames, progress } = startChildren(6);
    expect(startedNames()).toEqual(["n1", "n2", "n3"]);

    for (const child of children.slice(0, 3)) child.run();
    await vi.waitFor(() => expect(startedNames()).toEqual(["n1", "n2", "n3", "n4", "n5"]));
    children[3]?.run();
    children[4]?.run();
    await vi.waitFor(() => expect(startedNames()).toHaveLength(6));

    expect(progress).toEqual([
      { group: ["n1", "n2", "n3"], isRunning: true, started: 3 },
      { group: ["n4", "n5"], isRunning: true, started: 5 },
    ]);
  });

  test("finish starting only when all are ready, not just running", async () => {
    const { children, outcome, startedNames } = startChildren(4);
    for (const child of children) child.run();
    await vi.waitFor(() => expect(startedNames()).toHaveLength(4));

    for (const child of children.slice(1)) child.becomeReady();
    await new Promise(setImmediate);
    expect(outcome()).toBe("under way");
    children[0]?.becomeReady();

    await vi.waitFor(() => expect(outcome()).toBe("ready"));
  });

  test("stop starting when one fails", async () => {
    const { children, outcome, startedNames } = startChildren(6);

    children[1]?.fail("the port is taken");

    await vi.waitFor(() => expect(outcome()).toBe("Error: the port is taken"));
    for (const child of children) child.run();
    await new Promise(setImmediate);
    expect(startedNames()).toHaveLength(3);
  });

  test("are not reported as running if one has exited", async () => {
    const { children, outcome, startedNames, progress } = startChildren(6);
    children[0]?.run();
    children[1]?.exit();
    children[2]?.run();
    await new Promise(setImmediate);
    expect(startedNames()).toHaveLength(3);

    children[1]?.fail("n2 exited before it was ready");

    await vi.waitFor(() => expect(outcome()).toBe("Error: n2 exited before it was ready"));
    expect(progress).toEqual([]);
  });

  test("continue after a timeout if a group is not running, since it may need a later group", async () => {
    const { children, outcome, startedNames, progress } = startChildren(4, { groupTimeoutMs: 1 });

    await vi.waitFor(() => expect(startedNames()).toHaveLength(4));
    for (const child of children) child.becomeReady();

    await vi.waitFor(() => expect(outcome()).toBe("ready"));
    expect(progress).toEqual([{ group: ["n1", "n2", "n3"], isRunning: false, started: 3 }]);
  });

  test("are neither started nor reported as running after a stop", async () => {
    let stopped = false;
    const { children, outcome, startedNames, progress } = startChildren(6, {
      check: () => {
        if (stopped) throw new Error("stopped while starting");
      },
    });

    stopped = true;
    for (const child of children) child.run();

    await vi.waitFor(() => expect(outcome()).toBe("Error: stopped while starting"));
    expect(startedNames()).toHaveLength(3);
    expect(progress).toEqual([]);
  });
});
