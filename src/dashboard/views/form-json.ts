// Parses JSON typed into a form. The page serializes it again, so the gateway cannot detect what
// JSON.parse has silently changed.
import { tokenFault } from "../../contract/input/json-tokens.js";

/** @throws SyntaxError for invalid JSON; RangeError for a duplicate key or a number that would change */
export function parseFormJson(field: string, text: string): unknown {
  const parsed: unknown = JSON.parse(text, (_key, value: unknown) => {
    if (typeof value !== "number" || Number.isFinite(value)) return value;
    throw new RangeError(`${field} contains a number beyond ±1.8e308; send it as a string`);
  });
  const fault = tokenFault(text);
  if (fault === undefined) return parsed;
  throw new RangeError(`${[field, ...fault.path].join(".")} ${fault.problem}`);
}
