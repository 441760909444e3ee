// Tests `taskmesh config check` and `config show` as child processes.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { buildCli, cli } from "../../support/built-cli.js";

let folder: string;
let file: string;
beforeAll(() => buildCli(), 120_000);
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-config-"));
  file = path.join(folder, "mine.json");
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

const writeConfig = (content: unknown) =>
  writeFileSync(file, JSON.stringify(content, undefined, 2));

describe("taskmesh config check", () => {
  test("names the sources that it validated", async () => {
    writeConfig({ nodes: { count: 5 } });

    const { code, stdout } = await cli(["config", "check", "--config", file]);

    expect([code, stdout]).toEqual([0, `valid: ${file} and the environment\n`]);
  });

  test("prints one line per error in the file and the environment", async () => {
    writeConfig({ nodes: { count: 0, prot: 1 } });

    const { code, stdout, stderr } = await cli(["config", "check", "--config", file], {
      TASKMESH_GATEWAY_PROT: "1",
    });

    expect([code, stdout]).toEqual([1, ""]);
    const lines = stderr.trimEnd().split("\n");
    expect(lines).toHaveLength(3);
    expect(lines.join()).toContain(`${file}:3:5 nodes.count = 0: is less than 1`);
    expect(lines.join()).toContain("TASKMESH_GATEWAY_PROT");
  });
});

describe("taskmesh config show", () => {
  test("shows every value with its source", async () => {
    writeConfig({ nodes: { count: 5 } });

    const { stdout } = await cli(["config", "show", "--config", file, "--json"], {
      TASKMESH_GATEWAY_PORT: "5123",
    });

    const output = JSON.parse(stdout) as { file: string; values: Record<string, unknown> };
    expect(output.file).toBe(file);
    expect(output.values).toMatchObject({
      "nodes.count": { value: 5, kind: "file", place: `${file}:3:5` },
      "gateway.port": { value: 5123, kind: "environment", place: "TASKMESH_GATEWAY_PORT" },
      "worker.concurrency": { value: 20, kind: "default" },
    });
  });

  test("redacts passwords in every form", async () => {
    writeConfig({
      redis: { sentinels: ["a:1"], sentinelPassword: "hidden1", password: "hidden2" },
    });
    const sentinels = await cli(["config", "show", "--config", file]);
    const url = await cli(["config", "show", "--set"], {
      REDIS_URL: "redis://me:hidden3@host:6379",
    });

    expect(sentinels.stdout + url.stdout).not.toContain("hidden");
    expect(sentinels.stdout).toMatch(/redis\.sentinelPassword +"\*\*\*" +\S*mine\.json:/);
    expect(url.stdout).toMatch(/redis\.url +"redis:\/\/me:\*\*\*@host:6379" +REDIS_URL/);
  });

  test("--set shows only explicitly set values", async () => {
    writeConfig({ nodes: { count: 5 } });

    const { stdout } = await cli(["config", "show", "--set", "--config", file]);

    expect(stdout.trimEnd().split("\n").slice(1)).toEqual([
      expect.stringMatching(/^KEY +VALUE +SOURCE$/),
      expect.stringMatching(/^nodes\.count +5 +\S+:3:5$/),
    ]);
  });
});
