// Tests that the latest release's workers learn of new nodes from repeated welcomes, and run no task twice.
import { test } from "vitest";
import {
  expectToSurviveReplacement,
  REPLACEMENT_TEST,
  pythonProgram,
  typescriptProgram,
} from "../../support/replacement/replace-nodes.js";
import { buildRelease, hasHistory, installReleasedPython, LATEST_RELEASE } from "./releases.js";

test.skipIf(!hasHistory)(
  "released workers survive the replacement of every node",
  REPLACEMENT_TEST,
  async () => {
    const root = await buildRelease(LATEST_RELEASE);

    await expectToSurviveReplacement([
      typescriptProgram(root, "busy"),
      typescriptProgram(root, "bullmq"),
      pythonProgram(await installReleasedPython(LATEST_RELEASE), "busy"),
    ]);
  },
);
