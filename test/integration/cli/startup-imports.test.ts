// Every command loads all static imports of the built entry point, which adds to its startup time.
import { readFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import path from "node:path";
import { expect, test } from "vitest";
import { buildCli, cliEntry } from "../../support/built-cli.js";

test("the CLI loads large packages only on demand", () => {
  buildCli();
  const files = new Set([cliEntry]);
  const packages = new Set<string>();
  for (const file of files) {
    const text = readFileSync(file, "utf8");
    for (const [, name = ""] of text.matchAll(/^import [^"]*"(.+)";$/gm)) {
      if (name.startsWith(".")) files.add(path.join(file, "..", name));
      else if (!isBuiltin(name)) packages.add(name);
    }
    // The bundler precedes each module with a comment that gives its path.
    for (const [, name = ""] of text.matchAll(/^\/\/.*node_modules\/([^/]+)/gm)) packages.add(name);
  }

  expect(packages).toContain("commander");
  const large = ["@grpc", "fastify", "ioredis", "pino", "string-width", "undici"];
  expect(large.filter((name) => packages.has(name))).toEqual([]);
}, 120_000);
