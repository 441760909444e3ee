// Tests that the previous release's workers learn of new nodes from repeated welcomes, and run no task twice.
import { describe, test } from "vitest";
import {
  expectToSurviveReplacement,
  REPLACEMENT_TEST,
  pythonProgram,
  typescriptProgram,
} from "../../support/replacement/replace-nodes.js";
import { buildRelease, hasHistory, installReleasedPython, RELEASES } from "./releases.js";

describe.skipIf(!hasHistory).each(RELEASES.slice(-1))("format $formatVersion", (release) => {
  test("workers survive the replacement of every node", REPLACEMENT_TEST, async () => {
    const root = await buildRelease(release);

    await expectToSurviveReplacement([
      typescriptProgram(root, "busy"),
      typescriptProgram(root, "bullmq"),
      pythonProgram(await installReleasedPython(release), "busy"),
    ]);
  });
});
