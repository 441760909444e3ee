// Declares fault injection tests that run in sequence on one mesh. After each test, all faults are healed and
// the invariants are checked.
import { afterAll, beforeAll, expect, test } from "vitest";
import { type MeshOptions, startMesh, type TestMesh } from "./start-mesh.js";

const START_MS = 60_000;
const STORY_MS = 180_000;

export type Story = (name: string, tell: (mesh: TestMesh) => Promise<void>) => void;

/**
 * Starts a mesh for a file or `describe`, and returns a function that declares a test on it. The test need not
 * heal faults, wait for its tasks or close anything.
 */
export function meshStories(of: MeshOptions | (() => Promise<MeshOptions>)): Story {
  let mesh: TestMesh;
  /** A violation is reported only by the test that first finds it. */
  const told = new Set<string>();
  beforeAll(async () => {
    const options = typeof of === "function" ? await of() : of;
    mesh = await startMesh({ ...options, worker: { leaseMs: 600, ...options.worker } });
  }, START_MS);
  afterAll(() => mesh.close(), START_MS);
  return (name, tell) => {
    test(name, { timeout: STORY_MS }, async () => {
      const before = mesh.history.acknowledged().length;
      await tell(mesh);
      const found = (await mesh.violations()).filter((fault) => !told.has(fault));
      for (const fault of found) told.add(fault);
      expect(found).toEqual([]);
      // A test with no acknowledged submission proves nothing.
      expect(mesh.history.acknowledged().length).toBeGreaterThan(before);
    });
  };
}
