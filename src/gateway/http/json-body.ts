// Reads a JSON body by the rule of src/contract/input, and answers what breaks it.
import { MAX_JSON_DEPTH, readJson } from "../../contract/input/json-text.js";
import { HttpProblem } from "./problem.js";

/** Levels that a body has around the data of a task: a batch, its item, the task of a schedule. */
const LEVELS_AROUND_DATA = 4;

/**
 * The value of a JSON text. Throws HttpProblem 400 "malformed_json".
 * @param index the position of the text in the body, if the body is an array
 */
export function parseJson(text: string, index?: number): unknown {
  const outer = index === undefined ? [] : [index];
  const reading = readJson(text, MAX_JSON_DEPTH + LEVELS_AROUND_DATA - outer.length);
  if (reading.kind === "value") return reading.value;
  const { path, problem, isSyntax } = reading.fault;
  const where = [...outer, ...path].join(".") || "the body";
  const item = index === undefined ? "" : `item ${index}: `;
  const detail = isSyntax ? `the body is not JSON: ${item}${problem}` : `${where} ${problem}`;
  throw new HttpProblem(400, "malformed_json", detail);
}
