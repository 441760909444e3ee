// Tests file conventions that the linter does not check.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { describe, expect, test } from "vitest";

const root = fileURLToPath(new URL("../../..", import.meta.url));

interface SourceFile {
  readonly name: string;
  readonly text: string;
}

function filesBelow(folder: string, extension: RegExp): SourceFile[] {
  return readdirSync(path.join(root, folder), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && extension.test(entry.name))
    .map((entry) => path.join(entry.parentPath, entry.name))
    .filter((file) => !file.includes(path.join("src", "gen") + path.sep))
    .filter((file) => !file.startsWith(path.join(root, "lab", "work")))
    .map((file) => ({ name: path.relative(root, file), text: readFileSync(file, "utf8") }));
}

const code = ["src", "test", "bench", "lab"].flatMap((folder) =>
  filesBelow(folder, /\.(tsx?|mjs|cjs)$/),
);
const scripts = filesBelow("src", /\.lua$/);
const lines = ({ text }: SourceFile) => text.split("\n").filter((line) => line.trim() !== "");
const isComment = (line: string) => /^\s*(\/\/|\/\*|\*|--)/.test(line);
const names = (files: readonly SourceFile[]) => files.map((file) => file.name);

describe("every file", () => {
  test("the scan finds files", () => {
    expect(code.length).toBeGreaterThan(100);
  });

  test("starts with a header comment, unless it is a test", () => {
    const nonTests = code.filter((file) => !file.name.endsWith(".test.ts"));
    const withoutHeader = [...nonTests, ...scripts].filter((file) => {
      const [first = "", second = ""] = lines(file);
      return !isComment(first.startsWith("#!") ? second : first);
    });

    expect(names(withoutHeader)).toEqual([]);
  });

  test("with top-level hooks is a test file, because shared modules are loaded only once", () => {
    const hook = /^(before|after)(Each|All)\(/m;
    const withHooks = code.filter(
      ({ name, text }) => !name.endsWith(".test.ts") && hook.test(text),
    );

    expect(names(withHooks)).toEqual([]);
  });

  test("has a kebab-case name more specific than utils, helpers or manager", () => {
    const badlyNamed = [...code, ...scripts].filter(({ name }) => {
      const base = path.basename(name);
      return (
        !/^[a-z0-9]+(-[a-z0-9]+)*(\.[a-z]+)+$/.test(base) ||
        /(^|-)(utils?|helpers?|manager|misc|common)[.-]/.test(base)
      );
    });

    expect(names(badlyNamed)).toEqual([]);
  });

  test("silences neither the compiler nor the linter", () => {
    const suppression = new RegExp(
      ["@ts-" + "(ignore|nocheck|expect-error)", "(es|ox)lint-" + "disable"].join("|"),
    );

    expect(names(code.filter((file) => suppression.test(file.text)))).toEqual([]);
  });

  test("uses #name instead of the private keyword", () => {
    const privateKeyword = /^\s*(?!\/\/|\*).*\bprivate (?!constructor\b)(?=[\w ]+[(:?=;])/m;

    expect(
      names(code.filter(({ name, text }) => name.endsWith(".ts") && privateKeyword.test(text))),
    ).toEqual([]);
  });
});
