// Declares fault injection tests that run in sequence on one mesh. After each test, all faults are healed and
// the invariants are checked.
import { afterAll, beforeAll, expect, test } from "vitest";
import { type MeshOptions, startMesh, type TestMesh } from "./start-mesh.js";

const START_TIMEOUT_MS = 60_000;
const TEST_TIMEOUT_MS = 180_000;

export type MeshTest = (name: string, run: (mesh: TestMesh) => Promise<void>) => void;

/**
 * Starts a mesh for a file or `describe`, and returns a function that declares a test on it. The test need not
 * heal faults, wait for its tasks or close anything.
 */
export function meshTests(optionsOrFactory: MeshOptions | (() => Promise<MeshOptions>)): MeshTest {
  let mesh: TestMesh;
  /** A violation is reported only by the test that first finds it. */
  const reported = new Set<string>();
  beforeAll(async () => {
    const options =
      typeof optionsOrFactory === "function" ? await optionsOrFactory() : optionsOrFactory;
    mesh = await startMesh(options);
  }, START_TIMEOUT_MS);
  afterAll(() => mesh.close(), START_TIMEOUT_MS);
  return (name, run) => {
    test(name, { timeout: TEST_TIMEOUT_MS }, async () => {
      const acknowledgedBefore = mesh.history.acknowledged().length;
      // A failed test must not leave its faults to the next one.
      await run(mesh).finally(() => mesh.stopFaultsAndLoads());
      const newViolations = (await mesh.violations()).filter(
        (violation) => !reported.has(violation),
      );
      for (const violation of newViolations) reported.add(violation);
      expect(newViolations).toEqual([]);
      // A test with no acknowledged submission proves nothing.
      expect(mesh.history.acknowledged().length).toBeGreaterThan(acknowledgedBefore);
    });
  };
}
