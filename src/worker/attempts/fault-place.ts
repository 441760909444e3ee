// Where in the user's files an error lies that was thrown while they were loaded.
import { fileURLToPath } from "node:url";
import { syntaxFaultIn } from "../typescript/strip.js";
import { failureOf } from "./outcome.js";

/** Of code that does not parse: the first line of the stack names the place. */
const UNPARSED = /^(file:\/\/\S+|\/.+|[A-Za-z]:\\.+):(\d+)\n/;
const FRAME = /^\s+at (?:.* \()?(file:\/\/[^\s)]+|\/[^)]+|[A-Za-z]:\\[^)]+):(\d+):\d+\)?$/gm;

/**
 * As ` (path:line)`; empty where no file outside packages is at fault.
 * @param module absolute path of the one that was loaded
 */
export async function placeOfFault(thrown: unknown, module: string): Promise<string> {
  const { name, stack } = failureOf(thrown).error;
  const place = placeIn(stack);
  if (place !== "" || name !== "SyntaxError") return place;
  return placeIn(failureOf(await syntaxFaultIn(module)).error.stack);
}

function placeIn(stack: string): string {
  const places = [UNPARSED.exec(stack), ...stack.matchAll(FRAME)];
  const place = places.find((found) => found !== null && !found[0].includes("node_modules"));
  if (place === undefined || place === null) return "";
  const [, file = "", line = ""] = place;
  return ` (${pathOf(file)}:${line})`;
}

function pathOf(file: string): string {
  if (!file.startsWith("file:")) return file;
  const [url = file] = file.split("?");
  return fileURLToPath(url);
}
