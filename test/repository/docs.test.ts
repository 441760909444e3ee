// The docs name files as they are: a file that is moved or new is moved or told there, too.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { describe, expect, test } from "vitest";

const root = fileURLToPath(new URL("../..", import.meta.url));

/** Paths from the root, of every file below a folder. */
function filesBelow(folder: string): string[] {
  return readdirSync(path.join(root, folder), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => path.relative(root, path.join(entry.parentPath, entry.name)))
    .map((file) => file.split(path.sep).join("/"));
}

const files = [
  ...readdirSync(root),
  ...["src", "test", "bench", "proto", "docs"].flatMap(filesBelow),
];
const pages = ["CONTRIBUTING.md", ...filesBelow("docs").filter((file) => file.endsWith(".md"))];

/**
 * What stands in code quotes on a page and is the name of a file, with as much of its path as is told; a star
 * stands for any part of a name.
 */
function namedOn(page: string): string[] {
  const text = readFileSync(path.join(root, page), "utf8");
  const names = Array.from(
    text.matchAll(/`([\w./*-]+\.(?:tsx?|mjs|lua|proto))`/g),
    ([, name]) => name,
  );
  return names.filter((name) => name !== undefined);
}

function isNamed(file: string, name: string): boolean {
  const pattern = name.replaceAll(".", "\\.").replaceAll("*", "[^/]*");
  return new RegExp(`/${pattern}$`).test(`/${file}`);
}

interface Link {
  /** Path from the root. */
  readonly file: string;
  readonly heading: string | undefined;
}

/** Links of a page to files of the project. */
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

/** The headings of a page, as links name them. */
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
  test.each(pages)("%s names files that are there", (page) => {
    const isThere = (name: string) => files.some((file) => isNamed(file, name));

    expect(namedOn(page).filter((name) => !isThere(name))).toEqual([]);
  });

  test.each(["README.md", ...pages])("%s links to what is there", (page) => {
    const dead = linksOn(page).filter(({ file, heading }) => {
      if (!existsSync(path.join(root, file))) return true;
      return heading !== undefined && !headingsOf(file).includes(heading);
    });

    expect(dead).toEqual([]);
  });
});
