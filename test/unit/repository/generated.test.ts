// Tests that generated files are up to date with their sources.
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { format } from "prettier";
import { describe, expect, test } from "vitest";
import { generatedHash } from "../../../src/bootstrap/setup.mjs";
import { configJsonSchema, keysOf } from "../../../src/platform/config/leaves.js";
import { buildCli } from "../../support/built-cli.js";
import { commandsPage, settingsPage } from "../../support/reference-pages.js";
import { pythonSdkPage, typescriptSdkPage } from "../../support/sdk-pages.js";

const read = (file: string) => readFileSync(new URL(`../../../${file}`, import.meta.url), "utf8");

describe("generated files", () => {
  test("src/gen is up to date with proto/ (npm run setup)", () => {
    expect(read("src/gen/.stamp")).toBe(generatedHash());
  });

  test("the config file schema is up to date (npm run config:schema)", () => {
    expect(JSON.parse(read("docs/cluster.config.schema.json"))).toEqual(
      JSON.parse(JSON.stringify(configJsonSchema())),
    );
  });

  test.each([
    ["commands.md", commandsPage],
    ["settings.md", settingsPage],
  ])("%s is up to date (npm run docs:reference)", async (file, render) => {
    await expect(await render()).toMatchFileSnapshot(`../../../docs/reference/${file}`);
  });

  // Helm reads no file outside the chart, and npm packs no links.
  test("the chart's copy of the alerts is up to date (npm run docs:reference)", async () => {
    await expect(read("deploy/prometheus/taskmesh.rules.yml")).toMatchFileSnapshot(
      "../../../deploy/helm/taskmesh/files/taskmesh.rules.yml",
    );
  });

  test("the chart's schema has the names of the settings (npm run docs:reference)", async () => {
    const file = "deploy/helm/taskmesh/values.schema.json";
    const schema = JSON.parse(read(file)) as { properties: Record<string, object> };
    const namesAt = (keys: string[]): object => {
      const names = keysOf(keys);
      const sections = names.filter((name) => keysOf([...keys, name]).length > 0);
      const nested = sections.map((name) => [name, namesAt([...keys, name])] as const);
      const properties = nested.length > 0 ? Object.fromEntries(nested) : undefined;
      return { propertyNames: { enum: names }, properties };
    };
    schema.properties["config"] = { type: "object", ...namesAt([]) };

    await expect(
      await format(JSON.stringify(schema), { parser: "json", printWidth: 100 }),
    ).toMatchFileSnapshot(`../../../${file}`);
  });

  test("typescript-sdk.md is up to date (npm run docs:reference)", async () => {
    buildCli();

    await expect(await typescriptSdkPage()).toMatchFileSnapshot(
      "../../../docs/reference/typescript-sdk.md",
    );
  }, 300_000);

  test("python-sdk.md is up to date (npm run docs:reference)", async (context) => {
    const check = "import sys; sys.exit(sys.version_info < (3, 15))";
    if (spawnSync("python3", ["-c", check]).status !== 0) context.skip("Python 3.15 is missing");

    await expect(await pythonSdkPage()).toMatchFileSnapshot(
      "../../../docs/reference/python-sdk.md",
    );
  });
});
