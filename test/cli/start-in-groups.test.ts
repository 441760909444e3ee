// Tests the order in which `up` starts its children, and what delays later groups.
import { describe, expect, test, vi } from "vitest";
import {
  type GroupProgress,
  type GroupStart,
  type Startable,
  startInGroups,
} from "../../src/cli/launcher/readiness.js";

/** A fake child controlled by the test. */
class DirectedChild implements Startable {
  hasStarted = false;
  run: () => void = () => undefined;
  end: () => void = () => undefined;
  becomeReady: () => void = () => undefined;
  fail: (reason: string) => void = () => undefined;
  readonly #runs = new Promise<boolean>((resolve) => {
    this.run = () => resolve(true);
    this.end = () => resolve(false);
  });

  constructor(readonly name: string) {}

  start(): Promise<void> {
    this.hasStarted = true;
    return new Promise((resolve, reject) => {
      this.becomeReady = resolve;
      this.fail = (reason) => reject(new Error(reason));
    });
  }

  running(): Promise<boolean> {
    return this.#runs;
  }
}

function begin(count: number, options: Partial<GroupStart> = {}) {
  const children = Array.from({ length: count }, (_, at) => new DirectedChild(`n${at + 1}`));
  const progress: GroupProgress[] = [];
  let outcome = "under way";
  const start = startInGroups(children, {
    groupSize: 2,
    firstGroup: 3,
    check: () => undefined,
    onGroup: (each) => void progress.push(each),
    ...options,
  });
  start.then(
    () => (outcome = "ready"),
    (error: unknown) => (outcome = String(error)),
  );
  const names = (): string[] =>
    children.filter(({ hasStarted }) => hasStarted).map(({ name }) => name);
  return { children, progress, names, outcome: () => outcome };
}

describe("children that start in groups", () => {
  test("start each group once the previous group is running", async () => {
    const { children, names, progress } = begin(6);
    expect(names()).toEqual(["n1", "n2", "n3"]);

    for (const child of children.slice(0, 3)) child.run();
    await vi.waitFor(() => expect(names()).toEqual(["n1", "n2", "n3", "n4", "n5"]));
    children[3]?.run();
    children[4]?.run();
    await vi.waitFor(() => expect(names()).toHaveLength(6));

    expect(progress).toEqual([
      { group: ["n1", "n2", "n3"], runs: true, started: 3 },
      { group: ["n4", "n5"], runs: true, started: 5 },
    ]);
  });

  test("finish starting only when all are ready, not just running", async () => {
    const { children, outcome, names } = begin(4);
    for (const child of children) child.run();
    await vi.waitFor(() => expect(names()).toHaveLength(4));

    for (const child of children.slice(1)) child.becomeReady();
    await new Promise(setImmediate);
    expect(outcome()).toBe("under way");
    children[0]?.becomeReady();

    await vi.waitFor(() => expect(outcome()).toBe("ready"));
  });

  test("stop starting when one fails", async () => {
    const { children, outcome, names } = begin(6);

    children[1]?.fail("the port is taken");

    await vi.waitFor(() => expect(outcome()).toBe("Error: the port is taken"));
    for (const child of children) child.run();
    await new Promise(setImmediate);
    expect(names()).toHaveLength(3);
  });

  test("are not reported as running if one has exited", async () => {
    const { children, outcome, names, progress } = begin(6);
    children[0]?.run();
    children[1]?.end();
    children[2]?.run();
    await new Promise(setImmediate);
    expect(names()).toHaveLength(3);

    children[1]?.fail("n2 exited before it was ready");

    await vi.waitFor(() => expect(outcome()).toBe("Error: n2 exited before it was ready"));
    expect(progress).toEqual([]);
  });

  test("continue after a timeout if a group is not running, since it may need a later group", async () => {
    const { children, outcome, names, progress } = begin(4, { waitLimitMs: 1 });

    await vi.waitFor(() => expect(names()).toHaveLength(4));
    for (const child of children) child.becomeReady();

    await vi.waitFor(() => expect(outcome()).toBe("ready"));
    expect(progress).toEqual([{ group: ["n1", "n2", "n3"], runs: false, started: 3 }]);
  });

  test("are neither started nor reported as running after a stop", async () => {
    let stopped = false;
    const { children, outcome, names, progress } = begin(6, {
      check: () => {
        if (stopped) throw new Error("stopped while starting");
      },
    });

    stopped = true;
    for (const child of children) child.run();

    await vi.waitFor(() => expect(outcome()).toBe("Error: stopped while starting"));
    expect(names()).toHaveLength(3);
    expect(progress).toEqual([]);
  });
});
