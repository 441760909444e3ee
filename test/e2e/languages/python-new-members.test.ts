// Tests that the connections of Python, Django and Celery outlive the nodes that they were given.
import { test } from "vitest";
import {
  expectToSurviveReplacement,
  REPLACEMENT_TEST,
  pythonProgram,
} from "../../support/replacement/replace-nodes.js";
import { PythonPackage } from "./python-package.js";

const python = new PythonPackage();

test("connections survive the replacement of every node", REPLACEMENT_TEST, async (context) => {
  python.skipIfMissing(context);
  const groups = ["busy", "worker", "waits", "idle", "celery"];

  await expectToSurviveReplacement(groups.map((one) => pythonProgram(python.interpreter, one)));
});
