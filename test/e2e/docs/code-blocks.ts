// Reads the fenced code blocks of a page of the manual.
import { readFileSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import { packageRoot } from "../../support/built-cli.js";

/** @param page a path below docs/ */
export function codeBlocks(page: string, language: string): string[] {
  const markdown = readFileSync(path.join(packageRoot, "docs", page), "utf8");
  const fence = new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms");
  return Array.from(markdown.matchAll(fence), ([, code = ""]) => code);
}

/**
 * Checks that the page has blocks in `language`, and that each is a part of the example.
 * @param example a path below docs/examples/
 */
export function expectQuotes(page: string, language: string, example: string): void {
  const program = readFileSync(path.join(packageRoot, "docs/examples", example), "utf8");
  const blocks = codeBlocks(page, language);

  expect(blocks).not.toEqual([]);
  for (const block of blocks) expect(program).toContain(block);
}
