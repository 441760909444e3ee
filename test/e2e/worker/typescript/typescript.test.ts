// Tests TypeScript modules that run without a build, in a node's hosts and threads and in an application's
// worker.
import { execFile } from "node:child_process";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { describe, expect, onTestFinished, test } from "vitest";
import { moduleFiles } from "../../../../src/launcher/mesh/module-files.js";
import { hostHarness, startHost } from "../../../support/worker/host-harness.js";

const root = fileURLToPath(new URL("../../../..", import.meta.url));

/** Writes the files and returns the path of the first. */
async function moduleOf(files: Readonly<Record<string, string>>): Promise<string> {
  const folder = await mkdtemp(path.join(tmpdir(), "taskmesh-typescript-"));
  onTestFinished(() => rm(folder, { recursive: true, force: true }));
  await writeFile(path.join(folder, "package.json"), '{"type":"module"}');
  for (const [name, text] of Object.entries(files)) {
    await mkdir(path.dirname(path.join(folder, name)), { recursive: true });
    await writeFile(path.join(folder, name), text);
  }
  return path.join(folder, Object.keys(files)[0] ?? "");
}

const HANDLERS = `
import { double, type Size } from "./lib/double.ts";
export default {
  resize: (task: { data: Size }): Size => ({ width: double(task.data.width) }),
};
`;
const DOUBLE = `
export interface Size { readonly width: number }
export const double = (n: number): number => n * 2;
`;

describe.each(["thread", "process"] as const)("in a host that is a %s", (isolation) => {
  test.each(["handlers.ts", "handlers.mts"])(
    "%s and its imports run without a build",
    async (name) => {
      const userModule = await moduleOf({ [name]: HANDLERS, "lib/double.ts": DOUBLE });
      const harness = await hostHarness("", { isolation, userModule });

      expect(await harness.outcome("resize", { dataJson: '{"width":4}' })).toEqual({
        $case: "result",
        value: '{"width":8}',
      });
    },
  );

  test.each([
    ["does not parse", "const a: number = 1;\n\nexport default { a: (task => ", /:3\)$/],
    ["throws", 'const a: string = "";\nthrow new Error("no setting" + a);', /no setting \(.*:2\)$/],
    [
      "uses syntax that type stripping does not support",
      "\nenum A { B }\nexport default {};",
      /enum.*:2\)$/,
    ],
  ])("a module that %s is rejected with its file and line", async (_label, source, expected) => {
    const userModule = await moduleOf({
      "handlers.ts": 'import "./other.ts";',
      "other.ts": source,
    });

    const starting = startHost("", { isolation, userModule });

    await expect(starting).rejects.toMatchObject({
      code: "failed_to_load",
      message: expect.stringMatching(expected) as unknown,
    });
    await expect(starting).rejects.toThrow(path.join(path.dirname(userModule), "other.ts"));
  });
});

test("JavaScript that does not parse is also rejected with its file and line", async () => {
  const userModule = await moduleOf({ "handlers.mjs": "export default {\n  a: 1,,\n};" });

  await expect(startHost("", { userModule })).rejects.toThrow(`(${userModule}:2)`);
});

test.each(['import "./other.ts";', 'await import("./other.ts");'])(
  "a syntax error that only V8 detects is located after %s",
  async (source) => {
    const other = "const a: number = 1;\nexport const a = 2;";
    const userModule = await moduleOf({ "handlers.ts": source, "other.ts": other });

    await expect(startHost("", { userModule })).rejects.toThrow("other.ts:2)");
  },
);

test("a threaded type runs from a JavaScript module that imports TypeScript", async () => {
  const userModule = await moduleOf({
    "handlers.js":
      'import { double } from "./double.ts"; export default { a: { thread: true, handler: () => double(2) } };',
    "double.ts": DOUBLE,
  });
  const harness = await hostHarness("", { userModule });

  expect(await harness.outcome("a")).toEqual({ $case: "result", value: "4" });
});

test("an application runs with --import taskmesh/typescript", async () => {
  const program = await moduleOf({
    "worker.ts": 'import { double } from "./double.ts"; console.log(double(21) as number);',
    "double.ts": DOUBLE,
  });

  const args = ["--import", "taskmesh/typescript", program];
  const { stdout } = await promisify(execFile)(process.execPath, args, { cwd: root });

  expect(stdout).toBe("42\n");
});

test("the files of a module are found without running it", async () => {
  const file = await moduleOf({
    "a.ts": `import { b } from "./b.ts"; export * from './lib/c.js'; const d = await import("./d.json", {}); import "zod"; (((`,
    "b.ts": 'import "./a.ts"; import "./missing.ts"; import "./node_modules/x.js";',
    "lib/c.js": 'require("../e"); throw new Error("not run")',
    "d.json": "{}",
    "e.js": "",
    "node_modules/x.js": "",
    "not-imported.ts": "",
  });

  const found = [...(await moduleFiles(file)).keys()].map((one) =>
    path.relative(path.dirname(file), one),
  );

  expect(found.sort()).toEqual(["a.ts", "b.ts", "d.json", "e.js", "lib/c.js"]);
});
