// Formats the learner's values for a trace, and checks their types. Their shapes are not known in advance.
import { inspect } from "node:util";
import { PropertyViolation } from "../check/properties.js";

const MAX_ITEMS = 3;
const MAX_TEXT_LENGTH = 60;

export function isObject(value: unknown): value is Partial<Record<string, unknown>> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function isCount(value: unknown): value is number {
  return typeof value === "number" && Number.isSafeInteger(value) && value >= 0;
}

export function show(value: unknown): string {
  return inspect(value, {
    depth: 1,
    breakLength: Infinity,
    maxArrayLength: 8,
    maxStringLength: 80,
  });
}

/** A check does not run the type checker, so it validates every value from the learner's code. */
export function expectValue(
  isValid: boolean,
  name: string,
  value: unknown,
  expected: string,
): asserts isValid {
  if (!isValid)
    throw new PropertyViolation("interface", `${name} is ${show(value)}; it must be ${expected}`);
}

/** @throws PropertyViolation if the value has no JSON form */
export function toJson(name: string, value: unknown): string {
  expectValue(
    value !== undefined && !hasCollection(value),
    name,
    value,
    "JSON, without a Map or Set",
  );
  return JSON.stringify(value);
}

/** JSON would silently turn these into `{}`. */
function hasCollection(value: unknown): boolean {
  if (value instanceof Map || value instanceof Set) return true;
  return isObject(value) && Object.values(value).some(hasCollection);
}

/** Such as `AppendEntries term=2 entries=[task-1@2]`. Omits fields that start with an underscore. */
export function describeMessage(json: string): string {
  const message: unknown = JSON.parse(json);
  if (!isObject(message)) return describe(message);
  const { type, ...rest } = message;
  return `${type === undefined ? "" : describe(type)} ${describeFields(rest)}`.trim();
}

function describeFields(fields: object): string {
  return Object.entries(fields)
    .filter(([name]) => !name.startsWith("_"))
    .map(([name, value]) => `${name}=${describe(value)}`)
    .join(" ");
}

function describe(value: unknown): string {
  if (Array.isArray(value)) {
    const more = value.length > MAX_ITEMS ? [`+${value.length - MAX_ITEMS}`] : [];
    return `[${[...value.slice(0, MAX_ITEMS).map(describe), ...more].join(" ")}]`;
  }
  if (isObject(value)) {
    const { term, command } = value;
    if (term === undefined || command === undefined) return `{${describeFields(value)}}`;
    return `${describe(command ?? "no-op")}@${describe(term)}`;
  }
  const text = String(value);
  return text.length > MAX_TEXT_LENGTH ? `${text.slice(0, MAX_TEXT_LENGTH)}...` : text;
}
