// Tests that the files and links mentioned in the docs exist.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { describe, expect, test } from "vitest";

const root = fileURLToPath(new URL("../../..", import.meta.url));

/** Returns the root-relative path of every file under a folder. */
function filesBelow(folder: string): string[] {
  return readdirSync(path.join(root, folder), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => path.relative(root, path.join(entry.parentPath, entry.name)))
    .map((file) => file.split(path.sep).join("/"));
}

const files = [
  ...readdirSync(root),
  ...["src", "test", "bench", "lab", "proto", "docs"].flatMap(filesBelow),
];
const pages = [
  "CONTRIBUTING.md",
  "lab/README.md",
  ...["docs", "lab/stages"].flatMap(filesBelow).filter((file) => file.endsWith(".md")),
];

/** Returns the file names and partial paths in a page's code spans. `*` matches any part of a name. */
function fileNamesOn(page: string): string[] {
  const text = readFileSync(path.join(root, page), "utf8");
  const names = Array.from(
    text.matchAll(/`([\w./*-]+\.(?:tsx?|mjs|lua|proto))`/g),
    ([, name]) => name,
  );
  return names.filter((name) => name !== undefined);
}

function matchesName(file: string, name: string): boolean {
  const pattern = name.replaceAll(".", "\\.").replaceAll("*", "[^/]*");
  return new RegExp(`/${pattern}$`).test(`/${file}`);
}

interface Link {
  /** Path from the root. */
  readonly file: string;
  readonly heading: string | undefined;
}

/** Returns a page's links to files in the repository. */
function linksOn(page: string): Link[] {
  const text = readFileSync(path.join(root, page), "utf8");
  return Array.from(
    text.matchAll(/\]\((?!\w+:)([^)#\s]*)(?:#([^)\s]+))?\)/g),
    ([, to, heading]) => ({
      file: to === undefined || to === "" ? page : path.join(path.dirname(page), to),
      heading,
    }),
  );
}

/** Returns the anchors of a page's headings. */
function headingsOf(page: string): string[] {
  const text = readFileSync(path.join(root, page), "utf8");
  return Array.from(text.matchAll(/^#+ (.+)$/gm), ([, heading = ""]) =>
    heading
      .toLowerCase()
      .replace(/[^\w\s-]/g, "")
      .replaceAll(" ", "-"),
  );
}

describe("the docs", () => {
  test.each(pages)("%s mentions only files that exist", (page) => {
    const exists = (name: string) => files.some((file) => matchesName(file, name));

    expect(fileNamesOn(page).filter((name) => !exists(name))).toEqual([]);
  });

  test("the changelog lists each breaking change once", () => {
    const changelog = readFileSync(path.join(root, "CHANGELOG.md"), "utf8");
    const programs = Array.from(changelog.matchAll(/^\| (.+?) +\|/gm), ([, program]) => program);

    expect(programs).toEqual([...new Set(programs)]);
  });

  test.each(["README.md", "CHANGELOG.md", ...pages])("%s has no broken links", (page) => {
    const broken = linksOn(page).filter(({ file, heading }) => {
      if (!existsSync(path.join(root, file))) return true;
      return heading !== undefined && !headingsOf(file).includes(heading);
    });

    expect(broken).toEqual([]);
  });
});
