// The Python tests that start web servers and process pools.
import { test } from "vitest";
import { PythonPackage, RUN_MS, SLOW_TESTS } from "./python-package.js";

const python = new PythonPackage("long");

test("works in web servers and with a process pool", { timeout: RUN_MS }, async (context) => {
  python.skipIfMissing(context);
  await python.testWithMesh(SLOW_TESTS);
});
