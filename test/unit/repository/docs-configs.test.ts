// Tests that every configuration in the docs, exactly as printed, passes the loader that `taskmesh config
// check` uses.
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, expect, test } from "vitest";
import { configLeaves } from "../../../src/platform/config/leaves.js";
import { loadConfig } from "../../../src/platform/config/load.js";
import { packageRoot } from "../../support/built-cli.js";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-docs-"));
afterAll(() => rmSync(folder, { recursive: true, force: true }));

const sections = new Set(configLeaves.map((leaf) => leaf.path[0]));
const pages = [
  "README.md",
  "clients/python/README.md",
  ...readdirSync(path.join(packageRoot, "docs"), { recursive: true, encoding: "utf8" }).map(
    (file) => `docs/${file}`,
  ),
].filter((file) => file.endsWith(".md"));

interface Example {
  readonly place: string;
  readonly text: string;
}

/** Returns the first capture group of every match on every page. */
function examples(pattern: RegExp): readonly Example[] {
  return pages.flatMap((page) => {
    const content = readFileSync(path.join(packageRoot, page), "utf8");
    return Array.from(content.matchAll(pattern), ({ 1: text = "", index }) => ({
      place: `${page}:${content.slice(0, index).split("\n").length}`,
      text,
    }));
  });
}

/** A block is a config if its first key is a section. Open other such blocks with "```json response". */
const files = examples(/^ *```jsonc?\n(.*?)```/gms).filter(({ text }) => {
  const [, key] = /"([^"]+)"\s*:/.exec(text) ?? [];
  return key === "$schema" || sections.has(key);
});

/** Variables that are exported, or set for a command that starts a server. */
const environments = examples(
  /((?<=export )(?:\w+=\S+ ?)+|\b(?:[A-Z_]+=\S+ )+(?=npm start|(?:npx )?taskmesh (?:up|node|gateway)))/g,
).filter(({ text }) => !/[$…]|TASKMESH_CONFIG/.test(text));

function check(text: string, env: Readonly<Record<string, string>> = {}): void {
  const file = path.join(folder, "cluster.config.json");
  writeFileSync(file, text);
  loadConfig({ file, env, cwd: folder });
}

test("the scan finds examples of both kinds", () => {
  expect(files.length).toBeGreaterThanOrEqual(5);
  expect(environments.length).toBeGreaterThanOrEqual(5);
});

test.for(files)("the config at $place is valid", ({ text }) => {
  expect(() => check(text)).not.toThrow();
});

test.for(environments)("the variables at $place are valid", ({ text }) => {
  const pairs = Array.from(
    text.matchAll(/(\w+)=["']?([^\s"'`]+)/g),
    ([, name = "", value = ""]) => [name, value] as const,
  );

  expect(() => check("{}", Object.fromEntries(pairs))).not.toThrow();
});
