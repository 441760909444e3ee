// Assembles the Lua scripts and runs them by digest. These directives insert a file of scripts/lib/, once per script:
//
//   --- @uses name.lua: a, b     for the names that it defines, unless this file inserts it with a directive below
//   --- @include "name.lua"      at this line, because it has an effect or is not always needed
//   --- @enclose "name.lua"      likewise, in a block of its own, because Lua allows only 200 locals in a scope
//
// script-constants.ts, key-macros.ts and the end of this file list the macros.
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Redis } from "ioredis";
import { errorCode, isErrorReply } from "../../platform/redis/error-reply.js";
import { FIELD, FIELDS } from "./records/state-layout.js";
import { callRedis, type ScriptErrorMapping } from "./errors.js";
import { expandKeyMacros } from "./key-macros.js";
import { expandSharedConstants } from "./script-constants.js";
import type { KeyspaceOptions } from "./keyspace.js";

const INCLUDE = /^ *--- @(uses|include|enclose) "?([a-z-]+\.lua)[":].*$/gm;

export type ScriptArguments = readonly (string | number | Buffer)[];

/** A script that runs in one atomic step. */
export class RedisScript {
  readonly #text: string;
  #compiled: { readonly source: string; readonly digest: string } | undefined;

  /**
   * Reads the files now, because an upgrade may replace them. The slower expansion waits for the first call.
   * @param file name of a file in scripts/
   */
  constructor(file: string) {
    this.#text = insertIncludes(file, readScript);
  }

  /** Like `run`, with the errors of `callRedis`. */
  call<Reply = Buffer>(
    { redis, keys }: KeyspaceOptions,
    args: ScriptArguments,
    mapping?: ScriptErrorMapping,
  ): Promise<Reply> {
    return callRedis(() => this.run(redis, keys.prefix, args), mapping) as Promise<Reply>;
  }

  /**
   * Runs the script, returning strings as bytes. Sends the source if the server has not cached it, for example
   * after a restart or flush.
   */
  async run(redis: Redis, prefix: string, args: ScriptArguments): Promise<unknown> {
    const { source, digest } = (this.#compiled ??= compile(this.#text));
    try {
      return await redis.callBuffer("EVALSHA", [digest, 1, prefix, ...args]);
    } catch (error) {
      if (!isErrorReply(error) || errorCode(error) !== "NOSCRIPT") throw error;
      return await redis.callBuffer("EVAL", [source, 1, prefix, ...args]);
    }
  }
}

/**
 * Returns the source that Redis runs.
 * @param read returns the text of a file in scripts/
 */
export function assembleScript(file: string, read: (file: string) => string = readScript): string {
  return compile(insertIncludes(file, read)).source;
}

function compile(text: string): { source: string; digest: string } {
  const source = inlineConstants(expandMacros(text));
  return { source, digest: createHash("sha1").update(source).digest("hex") };
}

function insertIncludes(file: string, read: (file: string) => string): string {
  const included = new Set<string>();
  const withIncludes = (source: string): string =>
    source.replace(INCLUDE, (_line, directive: string, name: string) => {
      if (included.has(name) || (directive === "uses" && source.includes(`"${name}"`))) return "";
      included.add(name);
      const text = withIncludes(read(`lib/${name}`));
      return directive === "enclose" ? `do\n${text}end\n` : text;
    });
  return withIncludes(read(file));
}

/** Line numbers are unchanged. */
export function expandMacros(source: string): string {
  return expandKeyMacros(expandStateMacros(expandSharedConstants(source)));
}

function readScript(file: string): string {
  return readFileSync(new URL(`./scripts/${file}`, import.meta.url), "utf8");
}

// Constants are inlined for speed. Lua 5.1 has no constants, and Redis runs a script from the top on every
// call. Each constant would be an upvalue, which every function that uses it must look up in a list when it is
// created. That cost more than applying a small batch.

const NAME = "[A-Z][A-Z_0-9]*";
const LITERAL = String.raw`(?:-?\d+|"(?:[^"\\]|\\.)*")`;
/** Matches `local NAME, OTHER = 1, "text"` on a line of its own, with an optional comment. */
const DECLARATION = new RegExp(
  `^ *local (${NAME}(?:, ${NAME})*) = (${LITERAL}(?:, ${LITERAL})*)(?= *(?:--.*)?$)`,
  "gm",
);
/**
 * Matches uses of a constant. Comments and strings are skipped, and a name after a dot or before "=" is a
 * field.
 */
const CONSTANT_USE = new RegExp(
  String.raw`--.*|"(?:[^"\\]|\\.)*"|(?<![.\w])${NAME}\b(?! *=(?!=))`,
  "g",
);

/**
 * Replaces a script's constants with their values.
 * @throws if two constants have the same name
 */
export function inlineConstants(source: string): string {
  const values = new Map<string, string>();
  const withoutDeclarations = source.replace(
    DECLARATION,
    (_all, names: string, literals: string) => {
      const matched = literals.match(new RegExp(LITERAL, "g")) ?? [];
      for (const [index, name] of names.split(", ").entries()) {
        if (values.has(name)) throw new Error(`a script declares the constant ${name} twice`);
        values.set(name, matched[index] ?? "nil");
      }
      return "";
    },
  );
  return withoutDeclarations.replace(CONSTANT_USE, (matched) => values.get(matched) ?? matched);
}

// Expands the Lua macros that depend on the run state's layout (records/state-layout.ts). They are expanded when
// a script is assembled, so they cost nothing at run time.
//
//   STATE_VALUES(s)              the arguments of `struct.pack` for the state `s`
//   NEW_STATE { NAME = value }   a state whose other fields are 0 or ""; a value cannot contain a comma
//   STATE_SLOTS                  reserves the named fields of a state in its constructor

/** Lua rehashes a table whenever it outgrows its size, which a listed task's state would do four times. */
const STATE_SLOTS = ["suspension", "listing", "previous", "counted_key", "indexed_member"]
  .map((name) => `${name} = nil`)
  .join(", ");

/** @throws if NEW_STATE names an unknown field */
export function expandStateMacros(source: string): string {
  return source
    .replace(/\bSTATE_SLOTS\b/g, STATE_SLOTS)
    .replace(/\bSTATE_VALUES\((\w+)\)/g, (_macro, state: string) => packArguments(state))
    .replace(/\bNEW_STATE \{([^}]*)\}/g, (_macro, body: string) => tableConstructor(body));
}

function packArguments(state: string): string {
  return FIELDS.map(({ index, isString }) => {
    const value = `${state}[${index + 1}]`;
    return isString ? `#${value}, ${value}` : value;
  }).join(", ");
}

/** Lists the values by position, so that Lua allocates the table once, as an array. */
function tableConstructor(body: string): string {
  const values: string[] = FIELDS.map(({ isString }) => (isString ? '""' : "0"));
  for (const item of body.split(",").map((text) => text.trim())) {
    if (item === "") continue;
    const [, name = "", value = ""] = /^(\w+) = (.+)$/.exec(item) ?? [];
    if (!Object.hasOwn(FIELD, name)) {
      throw new Error(`NEW_STATE: expected "<field of state-layout.ts> = <value>", got "${item}"`);
    }
    values[FIELD[name as keyof typeof FIELD].index] = value;
  }
  return `{ ${STATE_SLOTS}, ${values.join(", ")} }`;
}
