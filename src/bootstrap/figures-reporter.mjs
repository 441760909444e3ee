// A vitest reporter that records how many tests passed and failed, and which were skipped and why. vitest's
// JSON reporter omits the reasons. It also prints the slowest files.
import { writeFileSync } from "node:fs";

/** @import { Reporter, TestCase, TestModule, TestResultSkipped } from "vitest/node" */

const LISTED_FILES = 20;

/** @implements {Reporter} */
export default class FiguresReporter {
  /**
   * @param {readonly TestModule[]} modules
   * @param {readonly unknown[]} errors errors outside of any test
   */
  onTestRunEnd(modules, errors) {
    let passed = 0;
    let failed = errors.length;
    const skipped = [];
    for (const module of modules) {
      let failedInModule = 0;
      for (const test of module.children.allTests()) {
        const result = test.result();
        if (result.state === "passed") passed += 1;
        else if (result.state === "failed") failedInModule += 1;
        else {
          const reason = result.state === "skipped" ? reasonOf(test, result) : "it did not run";
          skipped.push({ name: `${module.relativeModuleId} > ${test.fullName}`, reason });
        }
      }
      // A file that cannot be loaded has no test to fail.
      if (failedInModule === 0 && module.state() === "failed") failedInModule = 1;
      failed += failedInModule;
    }
    const file = process.env["TASKMESH_FIGURES_FILE"];
    if (file !== undefined) writeFileSync(file, JSON.stringify({ passed, failed, skipped }));
    if (modules.length > LISTED_FILES) printSlowest(modules);
  }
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
