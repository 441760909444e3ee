// Loads the Lua scripts and runs them by digest. `--- @include "name.lua"` inserts a file from scripts/lib/,
// once per script; that file includes its own dependencies. `--- @enclose` inserts it in a block of its own,
// because Lua allows only 200 local variables in a scope.
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Redis } from "ioredis";
import { errorCode, isErrorReply } from "../../platform/redis/error-reply.js";

const INCLUDE = /^--- @(include|enclose) "([a-z-]+\.lua)"$/gm;

/** A script that runs in one atomic step. */
export class RedisScript {
  readonly #source: string;
  readonly #digest: string;

  /** @param file name of a file in scripts/ */
  constructor(file: string) {
    this.#source = inlineConstants(readScript(file, new Set()));
    this.#digest = createHash("sha1").update(this.#source).digest("hex");
  }

  /**
   * Runs the script; strings in the reply come as bytes. A server that does not know it, because it
   * was restarted or flushed, gets its source.
   */
  async run(
    redis: Redis,
    prefix: string,
    args: readonly (string | number | Buffer)[],
  ): Promise<unknown> {
    try {
      return await redis.callBuffer("EVALSHA", [this.#digest, 1, prefix, ...args]);
    } catch (error) {
      if (!isErrorReply(error) || errorCode(error) !== "NOSCRIPT") throw error;
      return await redis.callBuffer("EVAL", [this.#source, 1, prefix, ...args]);
    }
  }
}

function readScript(file: string, included: Set<string>): string {
  const source = readFileSync(new URL(`./scripts/${file}`, import.meta.url), "utf8");
  return source.replace(INCLUDE, (_line, how: string, name: string) => {
    if (included.has(name)) return "";
    included.add(name);
    const text = readScript(`lib/${name}`, included);
    return how === "enclose" ? `do\n${text}end\n` : text;
  });
}

// Writes the constants of a Lua script in place of their names. Redis runs a script from its first line for
// each call, and Lua 5.1 knows no constants: each would be a local variable that every function which names it
// looks for in a list of all of them, whenever the function is made. That took longer than small batches.

const NAME = "[A-Z][A-Z_0-9]*";
const LITERAL = String.raw`(?:-?\d+|"(?:[^"\\]|\\.)*")`;
/** `local NAME, OTHER = 1, "text"`, alone on its line but for a comment. */
const DECLARATION = new RegExp(
  `^ *local (${NAME}(?:, ${NAME})*) = (${LITERAL}(?:, ${LITERAL})*)(?= *(?:--.*)?$)`,
  "gm",
);
/** Comments and strings are passed over; a name behind a dot, or before "=", is that of a field. */
const USE = new RegExp(String.raw`--.*|"(?:[^"\\]|\\.)*"|(?<![.\w])${NAME}\b(?! *=(?!=))`, "g");

/** @throws where two constants have one name: the script would mix them up */
export function inlineConstants(source: string): string {
  const values = new Map<string, string>();
  const rest = source.replace(DECLARATION, (_all, names: string, literals: string) => {
    const found = literals.match(new RegExp(LITERAL, "g")) ?? [];
    for (const [at, name] of names.split(", ").entries()) {
      if (values.has(name)) throw new Error(`two constants of a script are called ${name}`);
      values.set(name, found[at] ?? "nil");
    }
    return "";
  });
  return rest.replace(USE, (found) => values.get(found) ?? found);
}
