// Reads the fenced code blocks of a page of the manual.
import { readFileSync } from "node:fs";
import path from "node:path";
import { packageRoot } from "../../support/built-cli.js";

/** @param page a path below docs/ */
export function codeBlocks(page: string, language: string): string[] {
  const markdown = readFileSync(path.join(packageRoot, "docs", page), "utf8");
  const fence = new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms");
  return Array.from(markdown.matchAll(fence), ([, code = ""]) => code);
}
