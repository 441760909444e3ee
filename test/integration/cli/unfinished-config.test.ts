// Tests that the commands that create certificates, tokens and keys work while the config is invalid without
// them.
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { buildCli, cli } from "../../support/built-cli.js";

let folder: string;

beforeAll(() => buildCli(), 120_000);
beforeEach(() => (folder = mkdtempSync(path.join(tmpdir(), "taskmesh-unfinished-"))));
afterEach(() => rmSync(folder, { recursive: true, force: true }));

const PUBLIC_HOST = { gateway: { host: "0.0.0.0" } };
const WITH_TOKENS = { access: { tokensFile: "tokens.json" } };

test.for([
  ["certificates", PUBLIC_HOST, "certs init --folder {}/certs", "certs/ca.crt"],
  ["the mesh's token", WITH_TOKENS, "tokens add mesh --role mesh --to {}/mesh", "mesh"],
  ["keys", WITH_TOKENS, "keys new --file {}/keys.json", "keys.json"],
] as const)("creates %s while the config is invalid", async ([, config, line, createdFile]) => {
  const file = path.join(folder, "config.json");
  writeFileSync(file, JSON.stringify(config));
  expect((await cli(["config", "check", "--config", file])).code).not.toBe(0);

  const { code } = await cli([...line.replace("{}", folder).split(" "), "--config", file]);

  expect(code).toBe(0);
  expect(existsSync(path.join(folder, createdFile))).toBe(true);
});
