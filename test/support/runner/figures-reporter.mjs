// A vitest reporter that records how many tests passed, and which failed or were skipped and why. vitest's
// JSON reporter omits the reasons. It also prints the slowest files.
import { writeFileSync } from "node:fs";

/** @import { Reporter, TestCase, TestModule, TestResultSkipped } from "vitest/node" */

const LISTED_FILES = 20;
const MAX_REASON_LENGTH = 300;

/** @implements {Reporter} */
export default class FiguresReporter {
  /**
   * @param {readonly TestModule[]} modules
   * @param {readonly unknown[]} errors errors outside of any test
   */
  onTestRunEnd(modules, errors) {
    let passed = 0;
    const failed = errors.map((error) => ({
      name: "outside of any test",
      reason: summaryOf([error]),
    }));
    const skipped = [];
    for (const module of modules) {
      const failedBefore = failed.length;
      for (const test of module.children.allTests()) {
        const result = test.result();
        const name = `${module.relativeModuleId} > ${test.fullName}`;
        if (result.state === "passed") passed += 1;
        else if (result.state === "failed") failed.push({ name, reason: summaryOf(result.errors) });
        else {
          const reason = result.state === "skipped" ? reasonOf(test, result) : "it did not run";
          skipped.push({ name, reason });
        }
      }
      // A file that cannot be loaded has no test to fail.
      if (failed.length === failedBefore && module.state() === "failed")
        failed.push({ name: module.relativeModuleId, reason: summaryOf(module.errors()) });
    }
    const file = process.env["TASKMESH_FIGURES_FILE"];
    if (file !== undefined) writeFileSync(file, JSON.stringify({ passed, failed, skipped }));
    if (modules.length > LISTED_FILES) printSlowest(modules);
  }
}

/**
 * The start of the first error's message, as one line.
 * @param {readonly unknown[]} errors
 */
function summaryOf([error]) {
  const { message = "see the output above" } = Object(error);
  return String(message).replaceAll(/\s+/g, " ").slice(0, MAX_REASON_LENGTH);
}

/** @param {readonly TestModule[]} modules */
function printSlowest(modules) {
  const files = modules.map((module) => {
    const { collectDuration, duration } = module.diagnostic();
    return { name: module.relativeModuleId, seconds: (collectDuration + duration) / 1_000 };
  });
  console.log("slowest files:");
  for (const { name, seconds } of files
    .sort((a, b) => b.seconds - a.seconds)
    .slice(0, LISTED_FILES))
    console.log(`${seconds.toFixed(0).padStart(6)} s  ${name}`);
}

/**
 * The test's skip note, or the requirement in its name: "… (needs chromium)".
 * @param {TestCase} test
 * @param {TestResultSkipped} result
 */
function reasonOf(test, result) {
  return result.note ?? /\((needs [^)]+)\)/.exec(test.fullName)?.[1] ?? "";
}
