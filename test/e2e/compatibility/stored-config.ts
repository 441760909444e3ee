// Config files of a release: the packaged one, one that spells out every default, and the examples of its manual.
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished } from "vitest";
import { loadConfig } from "../../../src/platform/config/load.js";
import { runProgram } from "../../support/run-program.js";
import { frozenFile, readJson, writeJson } from "./frozen-files.js";
import { buildRelease, type Release } from "./releases.js";

const FIRST_FORMAT_WITH_CHECK = 2;

interface Schema {
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly required?: readonly string[];
  readonly default?: unknown;
}

/** The contents of each file, by its origin. */
type StoredConfigs = Record<string, object>;

export async function freezeConfig(release: Release, file: string): Promise<void> {
  const build = await buildRelease(release);
  const schema = readJson(path.join(build, "docs/cluster.config.schema.json")) as Schema;
  const configs: StoredConfigs = {
    packaged: readJson(path.join(build, "cluster.config.json")) as object,
    defaults: defaultsOf(schema) as object,
  };
  const docs = readdirSync(path.join(build, "docs"), { recursive: true, encoding: "utf8" });
  const pages = docs.filter((name) => name.endsWith(".md")).map((name) => `docs/${name}`);
  for (const page of ["README.md", ...pages.sort()]) {
    const markdown = readFileSync(path.join(build, page), "utf8");
    for (const [at, config] of examplesIn(markdown, schema).entries())
      if (release.formatVersion < FIRST_FORMAT_WITH_CHECK || (await isAccepted(build, config)))
        configs[`${page}, example ${at + 1}`] = config;
  }
  writeJson(file, configs);
}

/** An example can be valid only together with other settings. */
async function isAccepted(build: string, config: object): Promise<boolean> {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-config-"));
  const file = path.join(folder, "cluster.config.json");
  writeJson(file, config);
  const args = [path.join(build, "dist/cli/child.js"), "config", "check", "--config", file];
  const { ok } = await runProgram(process.execPath, args);
  rmSync(folder, { recursive: true });
  return ok;
}

/** Omits a section that is valid only with values of the user's own. */
function defaultsOf({ properties, required, default: value }: Schema): unknown {
  if (properties === undefined || required !== undefined) return value;
  return Object.fromEntries(Object.entries(properties).map(([key, one]) => [key, defaultsOf(one)]));
}

/** The JSON blocks whose first key is a section of the config. */
function examplesIn(markdown: string, { properties = {} }: Schema): object[] {
  return Array.from(markdown.matchAll(/^ *```json\n(\s*\{\s*"([^"]+)".*?)```/gms))
    .filter(([, , key = ""]) => key in properties)
    .map(([, text = ""]) => JSON.parse(text) as object);
}

/** This build accepts each file, and uses every value in it. */
export function expectSameSettings(formatVersion: number): void {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-config-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  const file = path.join(folder, "cluster.config.json");
  const configs = readJson(frozenFile("config", formatVersion)) as StoredConfigs;
  expect(Object.keys(configs).length).toBeGreaterThanOrEqual(2);
  // The loader makes paths absolute.
  const withRelativePaths = (config: object) =>
    JSON.parse(
      JSON.stringify(config).replaceAll(`"${folder}/`, '"').replaceAll('"./', '"'),
    ) as object;

  for (const [origin, config] of Object.entries(configs)) {
    writeJson(file, config);
    const load = () => loadConfig({ file, env: {} }).config;
    expect(load, origin).not.toThrow();
    expect(withRelativePaths(load()), origin).toMatchObject(withRelativePaths(config));
  }
}
