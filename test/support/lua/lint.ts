// Checks the Lua files against the conventions in docs/internals/queue.md.
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, join, resolve } from "node:path";
import { KEY_FIELDS } from "../../../src/queue/redis/key-macros.js";
import { SCRIPT_TABLES } from "../../../src/queue/redis/script-constants.js";
import { assembleScript, expandMacros } from "../../../src/queue/redis/script.js";

/** Source text by path. */
export type LuaFiles = ReadonlyMap<string, string>;

export const QUEUE_SCRIPTS = "src/queue/redis/scripts";
const ASSEMBLED_FOLDERS = [QUEUE_SCRIPTS, "src/migration/redis/scripts"];

/** Arguments, replies of Redis commands and plain lists. Any other array needs a layout to be indexed. */
const PLAIN_LISTS = new Set(
  [
    "KEYS ARGV redis.call seek call clock counts head last line oldest page rest rows scanned time values",
    "changed_ids ids images keys list listed pages reply targets waits writes",
  ].flatMap((names) => names.split(" ")),
);

export function readLuaFiles(): LuaFiles {
  const paths = readdirSync("src", { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".lua"))
    .map((path) => join("src", path));
  return new Map(paths.map((path) => [path, readFileSync(path, "utf8")]));
}

/** The problems that can be found without luacheck. */
export function conventionProblems(files: LuaFiles): string[] {
  const uses = new Set(
    [...files.values()].flatMap(usesOf).map(({ file, name }) => `${file} ${name}`),
  );
  const definitions = new Set(
    [...files].flatMap(([path, text]) =>
      definitionsOf(text).map((name) => `${basename(path)} ${name}`),
    ),
  );
  return [...files].flatMap(([path, text]) =>
    [
      ...usesOf(text)
        .filter(({ file, name }) => !definitions.has(`${file} ${name}`))
        .map(({ file, name }) => `${file} does not define ${name}`),
      ...definitionsOf(text)
        .filter((name) => !uses.has(`${basename(path)} ${name}`))
        .map((name) => `no file uses ${name}: remove it from @defines`),
      ...(codeOf(text).match(/(?<=\bKEY\.)\w+/g) ?? [])
        .filter((name) => !KEY_FIELDS.has(name))
        .map((name) => `key-kinds.ts does not define KEY.${name}`),
      ...barePositions(codeOf(text)).map(
        (code) => `${code} has a bare position: name it in layouts.ts`,
      ),
      ...misorderedNames(text),
    ].map((problem) => `${path}: ${problem}`),
  );
}

/**
 * Runs luacheck on each file, with its uses as locals and its definitions as its result. Then runs it on each
 * assembled script, where a name can still be out of scope or hidden by that of another file.
 */
export function luacheckProblems(files: LuaFiles): string[] {
  const units = new Map<string, string>();
  for (const [path, text] of files) {
    const code = path.startsWith(QUEUE_SCRIPTS) ? expandMacros(text) : text;
    units.set(path, asModule(code));
    if (!ASSEMBLED_FOLDERS.includes(dirname(path))) continue;
    const read = (file: string): string => files.get(`${dirname(path)}/${file}`) ?? "";
    // Undefined globals (11x) and locals that are declared twice in one scope (411).
    units.set(
      `assembled/${path}`,
      `-- luacheck: only 11. 411\n${assembleScript(basename(path), read)}`,
    );
  }
  const cwd = mkdtempSync(join(tmpdir(), "taskmesh-lua-"));
  try {
    for (const [path, text] of units) {
      mkdirSync(join(cwd, dirname(path)), { recursive: true });
      writeFileSync(join(cwd, path), text);
    }
    const args = [
      "--config",
      resolve(".luacheckrc"),
      "--formatter=plain",
      "--codes",
      ...units.keys(),
    ];
    const { error, status, stdout, stderr } = spawnSync("luacheck", args, {
      cwd,
      encoding: "utf8",
    });
    if (error !== undefined) throw error;
    return status === 0 ? [] : (stdout + stderr).trim().split("\n");
  } finally {
    rmSync(cwd, { recursive: true });
  }
}

function asModule(code: string): string {
  const uses = usesOf(code).map(({ name }) => name);
  const definitions = definitionsOf(code);
  // Another file may be the only one that sets a shared variable (221, 321) or reads it (231, 311).
  const shared = [...uses, ...definitions].map((name) => `[23]21/${name} 231/${name} 311/${name}`);
  // The options replace the first line, a comment. A block that holds only a directive looks empty (542).
  const body = code
    .replace(/^--.*/, `-- luacheck: ignore ${["542", ...shared].join(" ")}`)
    .replace(/^--- @uses \S+ (.*)/gm, "local $1 = ...");
  return definitions.length > 0 ? `${body}return ${definitions.join(", ")}\n` : body;
}

function usesOf(text: string): { file: string; name: string }[] {
  return [...text.matchAll(/^--- @uses (\S+): (.*)/gm)].flatMap(([, file = "", names = ""]) =>
    names.split(", ").map((name) => ({ file, name })),
  );
}

function definitionsOf(text: string): string[] {
  return (text.match(/(?<=^--- @defines ).*/gm) ?? []).flatMap((names) => names.split(", "));
}

function codeOf(text: string): string {
  return text.replace(/--.*|"(?:[^"\\]|\\.)*"/g, "");
}

/** Finds `a[2]`, `a[i + 2]`, `unpack(a, 2)` and `for i = 1, #items, 2`. */
function barePositions(code: string): string[] {
  const position = String.raw`(?:[a-z_.]+ [-+] )?\d+`;
  const patterns = [
    String.raw`(?<=[\w)\]])(?=\[${position}\])`,
    String.raw`(?<=\bunpack\([\w.[\]]+)(?=(?:, [\w.]+)?, ${position}[,)])`,
    String.raw`(?<=#items)(?=, \d+ do)`,
  ];
  return [...code.matchAll(new RegExp(patterns.join("|"), "g"))]
    .filter(({ index }) => !PLAIN_LISTS.has(rootBefore(code, index)))
    .map(({ index }) =>
      code
        .slice(code.lastIndexOf("\n", index) + 1)
        .split("\n", 1)
        .join("")
        .trim(),
    );
}

/** The name at the start of the chain of calls and indexes that ends at `end`. */
function rootBefore(code: string, end: number): string {
  let at = end;
  for (let depth = 0; at > 0 && (depth > 0 || ")]".includes(code.charAt(at - 1))); at -= 1) {
    const char = code.charAt(at - 1);
    depth += Number(")]".includes(char)) - Number("([".includes(char));
  }
  return /[\w.]*$/.exec(code.slice(code.lastIndexOf("\n", at), at))?.[0] ?? "";
}

/** The parameters or locals after `--- @unpacks LAYOUT` must be named after its fields, or `_`. */
function misorderedNames(text: string): string[] {
  const annotated = /--- @unpacks (\w+)\n(?:.*function[^(]*\(([^)]*)|\s*local ([^=]*))?/g;
  return [...text.matchAll(annotated)].flatMap(([, layout = "", parameters, locals]) => {
    const fields = Object.keys(SCRIPT_TABLES[layout] ?? {})
      .slice(0, -1)
      .map((field) => field.toLowerCase());
    const names: string[] = (parameters ?? locals)?.match(/\w+/g) ?? [];
    // Locals take the first fields. A function takes them last, except for the kind that has selected it.
    const expected =
      parameters === undefined
        ? fields.slice(0, names.length)
        : fields.slice(Number(fields[0] === "kind"));
    const actual = parameters === undefined ? names : names.slice(-expected.length);
    const isInOrder = expected.every(
      (field, at) => actual[at] === "_" || `_${actual[at]}`.endsWith(`_${field}`),
    );
    return isInOrder && expected.length > 0 ? [] : [`${layout} unpacks to ${fields.join(", ")}`];
  });
}
