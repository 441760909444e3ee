// Validates and serializes the JSON text of task data and results.
import type { Payload } from "../../wire/payload.js";
import { type JsonFault, MAX_JSON_DEPTH, scanJson, WELL_FORMED_RULE } from "./json-scan.js";

/** Undefined if the text is valid. */
export function jsonFaultOf(json: Payload): JsonFault | undefined {
  if (typeof json !== "string") return scanJson(json);
  const fault = scanJson(Buffer.from(json));
  // Encoding replaces an unpaired surrogate.
  if (fault !== undefined || json.isWellFormed()) return fault;
  return { kind: "surrogate", path: [], problem: WELL_FORMED_RULE };
}

/** Captured at load, because handlers may replace it. */
const { stringify } = JSON;

/**
 * Like JSON.stringify, but rejects a value of which JSON would drop or replace a part. A `Date`, and any other
 * object with `toJSON`, becomes what that method returns.
 * @throws TypeError with the path below `field`, and the remedy
 */
export function stringifyField(field: string, value: unknown): string | undefined {
  // A handler may return Promise.all of functions that return nothing.
  const loss = value === undefined ? undefined : findLoss(value, 0, field === "result");
  if (loss === undefined || loss === TOO_DEEP) return stringify(value);
  const remedy = REMEDIES[loss.kind] ?? "convert it to a plain object, an array or a string";
  throw new TypeError(`${[field, ...loss.path].join(".")} is ${loss.kind}; ${remedy}`);
}

interface Loss {
  readonly path: (string | number)[];
  readonly kind: string;
}

/** Ends the search. JSON.stringify then reports a cycle, or the mesh the depth. */
const TOO_DEEP: Loss = { path: [], kind: "" };
/** Built-in tags of the objects that JSON preserves. */
const PRESERVED_TAG = /^(Object|Module|String|Number|Boolean)$/;
const REMEDIES: Readonly<Record<string, string>> = {
  "a BigInt": "convert it to a string",
  "a Set": "convert it with Array.from()",
  "a Map": "convert it with Object.fromEntries()",
  "a Promise": "await it",
  "an Error": "send its message",
  "binary data": "convert it to a base64 string",
  "an invalid Date": "use null",
  "not a finite number": "use null",
  undefined: "use null",
};

/** Runs for every submission, so the path is built only after a loss is found. */
function findLoss(value: unknown, depth: number, allowsVoid: boolean): Loss | undefined {
  if (typeof value === "string" || typeof value === "boolean" || value === null) return undefined;
  if (typeof value === "number")
    return Number.isFinite(value) ? undefined : lossOf("not a finite number");
  if (value === undefined) return allowsVoid ? undefined : lossOf("undefined");
  if (depth > MAX_JSON_DEPTH) return TOO_DEEP;
  // This includes a Buffer, whose `toJSON` returns a list of numbers.
  if (ArrayBuffer.isView(value)) return lossOf("binary data");
  if (value instanceof Date)
    return Number.isNaN(value.getTime()) ? lossOf("an invalid Date") : undefined;
  const object = value as Record<string, unknown>;
  if (typeof object["toJSON"] === "function") {
    const converted: unknown = (value as { toJSON(key: string): unknown }).toJSON("");
    if (converted !== value) return findLoss(converted ?? null, depth + 1, allowsVoid);
  }
  if (typeof value !== "object")
    return lossOf(typeof value === "bigint" ? "a BigInt" : `a ${typeof value}`);
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index += 1) {
      const loss = findLoss(value[index], depth + 1, allowsVoid);
      if (loss !== undefined) return below(index, loss);
    }
    return undefined;
  }
  const opaqueKind =
    Object.getPrototypeOf(value) === Object.prototype ? undefined : opaqueKindOf(value);
  if (opaqueKind !== undefined) return lossOf(opaqueKind);
  for (const key in object) {
    const member = object[key];
    // An omitted property still reads as undefined.
    const loss = member === undefined ? undefined : findLoss(member, depth + 1, allowsVoid);
    if (loss !== undefined && Object.hasOwn(object, key)) return below(key, loss);
  }
  return undefined;
}

/** Names an object whose content is not in its properties, such as a `Map` or a class with private fields. */
function opaqueKindOf(object: object): string | undefined {
  const tag = Object.prototype.toString.call(object).slice("[object ".length, -1);
  if (!PRESERVED_TAG.test(tag)) return `${/^[AEIO]/.test(tag) ? "an" : "a"} ${tag}`;
  if (tag !== "Object" || isPlain(object)) return undefined;
  const hidden = gettersOf(object).find((name) => isHidden(object, name));
  if (hidden !== undefined) return `an object whose ${hidden} is not a public field`;
  return Object.keys(object).length === 0 ? "an object without public fields" : undefined;
}

/** Whether it inherits from nothing, or only from the root of some realm. */
function isPlain(object: object): boolean {
  const prototype = Object.getPrototypeOf(object) as object | null;
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

const gettersByPrototype = new WeakMap<object, readonly string[]>();

/** The names of the getters that an object inherits. */
function gettersOf(object: object): readonly string[] {
  if (isPlain(object)) return [];
  const prototype = Object.getPrototypeOf(object) as object;
  return gettersByPrototype.getOrInsertComputed(prototype, () => [
    ...Object.entries(Object.getOwnPropertyDescriptors(prototype)).flatMap(([name, one]) =>
      one.get ? name : [],
    ),
    ...gettersOf(prototype),
  ]);
}

/** Whether a getter has a value that it cannot compute from the properties that JSON keeps. */
function isHidden(object: object, name: string): boolean {
  const read = (receiver: object): unknown => {
    try {
      return Reflect.get(object, name, receiver);
    } catch {
      return undefined;
    }
  };
  if (Object.hasOwn(object, name)) return false;
  const copy = Object.setPrototypeOf(
    { ...object },
    Object.getPrototypeOf(object) as object,
  ) as object;
  return read(copy) === undefined && read(object) !== undefined;
}

function lossOf(kind: string): Loss {
  return { path: [], kind };
}

function below(key: string | number, loss: Loss): Loss {
  if (loss !== TOO_DEEP) loss.path.unshift(key);
  return loss;
}
