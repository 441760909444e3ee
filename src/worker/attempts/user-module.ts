// Loads the configured user module, in JavaScript or TypeScript. The module has the form `export default {
// "type": async (task, ctx) => result }`. `{ handler, thread: true }` can replace the function.
import { access } from "node:fs/promises";
import { resolve } from "node:path";
import { pathToFileURL, fileURLToPath } from "node:url";
import { runInNewContext } from "node:vm";
import { isPlain, PLAIN_RULE } from "../../contract/input/text-rule.js";
import { UserModuleError, type UserModuleErrorCode } from "./errors.js";
import type { TaskHandler, TaskType } from "./handler.js";
import { describeThrown, failureOf } from "./outcome.js";

/** Maximum length of a task type's name. */
const MAX_TYPE_NAME_LENGTH = 128;
/**
 * Timeout for loading the module and settling its default export. It allows for a large application on an
 * overloaded machine.
 */
export const LOAD_TIMEOUT_MS = 45_000;

/**
 * Loads the user's task types. A default export that is a promise is awaited.
 *
 * @param path the module's path. A relative path is resolved against the working directory, so callers first
 *   resolve it against the config file.
 * @param timeoutMs the timeout in milliseconds
 * @throws UserModuleError if the module is invalid
 */
export async function loadUserTypes(
  path: string,
  timeoutMs = LOAD_TIMEOUT_MS,
): Promise<ReadonlyMap<string, TaskType>> {
  const file = resolve(path);
  try {
    await access(file);
  } catch (cause) {
    throw new UserModuleError("not_found", file, "there is no such file", { cause });
  }
  let stage = "a top-level await has not settled";
  const load = async (): Promise<ReadonlyMap<string, TaskType>> => {
    const loaded = (await import(pathToFileURL(file).href)) as object;
    if (!("default" in loaded)) {
      const reason = "has no default export: write `export default { type: handler }`";
      throw new UserModuleError("no_default_export", file, reason);
    }
    stage = "its default export is a promise that has not settled";
    return typesOf(await loaded.default, file);
  };
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => {
      const reason = `${stage} after ${timeoutMs} ms: it must load within that time`;
      reject(new UserModuleError("never_settles", file, reason));
    }, timeoutMs);
  });
  try {
    return await Promise.race([load(), timeout]);
  } catch (cause) {
    if (isUserModuleError(cause)) throw cause;
    const reason = `failed to load: ${describeThrown(cause)}${errorLocationOf(cause)}`;
    throw new UserModuleError("failed_to_load", file, reason, { cause });
  } finally {
    clearTimeout(timer);
  }
}

/** User code can throw any value, so even `instanceof` may throw. */
function isUserModuleError(thrown: unknown): boolean {
  try {
    return thrown instanceof UserModuleError;
  } catch {
    return false;
  }
}

function typesOf(exported: unknown, file: string): ReadonlyMap<string, TaskType> {
  if (typeof exported !== "object" || exported === null || Array.isArray(exported)) {
    throw new UserModuleError(
      "not_an_object",
      file,
      "its default export must be an object of task types and their handlers",
    );
  }
  const types = new Map<string, TaskType>();
  for (const [type, value] of Object.entries(exported) as [string, unknown][]) {
    if (type.length === 0 || type.length > MAX_TYPE_NAME_LENGTH) {
      throw new UserModuleError(
        "bad_type_name",
        file,
        `a type's name must have 1 to ${MAX_TYPE_NAME_LENGTH} characters: ${JSON.stringify(type.slice(0, MAX_TYPE_NAME_LENGTH))}`,
        { type },
      );
    }
    if (!isPlain(type)) {
      const message = `the name of a type ${PLAIN_RULE}: ${JSON.stringify(type)}`;
      throw new UserModuleError("bad_type_name", file, message, { type });
    }
    types.set(type, typeOf(type, value, file));
  }
  return types;
}

function typeOf(type: string, value: unknown, file: string): TaskType {
  if (typeof value === "function") return { handler: value as TaskHandler, thread: false };
  const invalidType = (code: UserModuleErrorCode, problem: string): UserModuleError =>
    new UserModuleError(code, file, `type ${JSON.stringify(type)}: ${problem}`, { type });
  if (typeof value !== "object" || value === null) {
    const actualType = value === null ? "null" : typeof value;
    throw invalidType(
      "not_a_function",
      `must be a function or {handler, thread}, not ${actualType}`,
    );
  }
  const { handler, thread = false, middleware = [], ...others } = value as Record<string, unknown>;
  if (typeof handler !== "function") {
    throw invalidType("not_a_function", `handler must be a function, not ${typeof handler}`);
  }
  if (typeof thread !== "boolean") {
    throw invalidType("bad_option", `thread must be true or false, not ${typeof thread}`);
  }
  if (!Array.isArray(middleware) || middleware.some((one) => typeof one !== "function")) {
    throw invalidType("bad_option", "middleware must be an array of functions");
  }
  if ("batch" in others)
    throw invalidType("bad_option", "a node runs no batches: run this type with createWorker()");
  const [unknownOption] = Object.keys(others);
  if (unknownOption !== undefined) {
    throw invalidType(
      "bad_option",
      `${JSON.stringify(unknownOption)} is unknown: valid options are handler, thread and middleware`,
    );
  }
  return { handler: handler as TaskHandler, thread, middleware };
}

// Locates a load-time error in the user's files.

/** For a syntax error, the first line of the stack has the location. */
const SYNTAX_ERROR_LOCATION = /^(file:\/\/\S+|\/.+|[A-Za-z]:\\.+):(\d+)\n/;
const STACK_FRAME = /^\s+at (?:.* \()?(file:\/\/[^\s)]+|\/[^)]+|[A-Za-z]:\\[^)]+):(\d+):\d+\)?$/gm;

/** Returns ` (path:line)`, or an empty string if the stack has no file outside node_modules. */
function errorLocationOf(thrown: unknown): string {
  const { name, stack } = failureOf(thrown).error;
  const location = locationIn(stack);
  return location === "" && name === "SyntaxError" ? locationIn(stackWithSource(thrown)) : location;
}

/** The stack of an ES module's syntax error lacks the source line. Node.js adds it when a script throws the error. */
function stackWithSource(error: unknown): string {
  try {
    runInNewContext("throw error", { error }, { displayErrors: true });
  } catch {
    // This is the same error.
  }
  return failureOf(error).error.stack;
}

function locationIn(stack: string): string {
  const locations = [SYNTAX_ERROR_LOCATION.exec(stack), ...stack.matchAll(STACK_FRAME)];
  const location = locations.find((found) => found !== null && !found[0].includes("node_modules"));
  if (location === undefined || location === null) return "";
  const [, file = "", line = ""] = location;
  return ` (${file.startsWith("file:") ? fileURLToPath(file) : file}:${line})`;
}
