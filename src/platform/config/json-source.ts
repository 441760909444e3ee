// Parses JSON and records each value's position, so that config errors can show a line and column. JSON.parse
// gives no position for many errors, and silently accepts duplicate keys.
import { type JSONPath, type JSONVisitor, printParseErrorCode, visit } from "jsonc-parser";
import { WELL_FORMED_RULE } from "../../contract/input/json-scan.js";

/** A position in a text. Both fields are 1-based. */
export interface Position {
  readonly line: number;
  readonly column: number;
}

export interface JsonSource {
  readonly value: unknown;
  /** The position of each value, keyed by its dot-separated path. The root is "". */
  readonly positions: ReadonlyMap<string, Position>;
}

/** Thrown by parseJson for invalid JSON or a duplicate key. */
export class JsonSyntaxError extends Error {
  override readonly name = "JsonSyntaxError";
  constructor(
    readonly position: Position,
    message: string,
  ) {
    super(message);
  }
}

const MAX_DEPTH = 32;
const EXPECTED_KEY = 'a key in double quotes, or "}"';

/** An object or array whose closing bracket has not been read yet. */
interface Container {
  readonly closer: "}" | "]";
  readonly keys: Set<string>;
}

/** Parses strict JSON. Throws JsonSyntaxError at the first error. */
export function parseJson(text: string): JsonSource {
  const positions = new Map<string, Position>();
  const openContainers: Container[] = [];
  /** What the grammar allows next. The parser reports any unknown token only as "InvalidSymbol". */
  let expected: string | undefined = "a value";

  const fail = (line: number, column: number, message: string): never => {
    throw new JsonSyntaxError({ line: line + 1, column: column + 1 }, message);
  };
  const record = (path: JSONPath, line: number, column: number, token?: unknown): void => {
    if (path.length > MAX_DEPTH) fail(line, column, `nested deeper than ${MAX_DEPTH}`);
    if (typeof token === "string" && !token.isWellFormed())
      fail(line, column, `the string ${WELL_FORMED_RULE}`);
    // A property keeps the position of its key.
    const name = path.join(".");
    if (!positions.has(name)) positions.set(name, { line: line + 1, column: column + 1 });
  };
  const expectItem = (): void => {
    expected = openContainers.at(-1)?.closer === "}" ? EXPECTED_KEY : "a value";
  };
  const expectSeparator = (): void => {
    const closer = openContainers.at(-1)?.closer;
    expected = closer && `"${closer}" or a comma`;
  };
  const beginContainer =
    (closer: Container["closer"]): Required<JSONVisitor>["onArrayBegin"] =>
    (_offset, _length, line, column, path) => {
      record(path(), line, column);
      openContainers.push({ closer, keys: new Set() });
      expectItem();
    };
  const endContainer = (): void => {
    openContainers.pop();
    expectSeparator();
  };

  const visitor: JSONVisitor = {
    onObjectBegin: beginContainer("}"),
    onArrayBegin: beginContainer("]"),
    onObjectEnd: endContainer,
    onArrayEnd: endContainer,
    onObjectProperty(key, _offset, _length, line, column, path) {
      const keys = openContainers.at(-1)?.keys;
      if (keys?.has(key) === true) fail(line, column, `duplicate key "${key}"`);
      keys?.add(key);
      record([...path(), key], line, column, key);
      expected = `":" after the key "${key}"`;
    },
    onSeparator(separator) {
      if (separator === ",") expectItem();
      else expected = "a value";
    },
    onLiteralValue(value: unknown, _offset, _length, line, column, path) {
      record(path(), line, column, value);
      expectSeparator();
    },
    onError(code, offset, _length, line, column) {
      fail(line, column, errorMessage(printParseErrorCode(code), expected, text.slice(offset)));
    },
  };
  visit(text, visitor, { disallowComments: true });
  return { value: JSON.parse(text), positions };
}

function errorMessage(code: string, expected: string | undefined, rest: string): string {
  if (rest === "") return "unexpected end of input";
  if (code === "InvalidCommentToken") return "JSON does not allow comments";
  if (expected === undefined) return "unexpected text after the closing brace";
  if (code === "UnexpectedEndOfNumber") return "incomplete number";
  if (rest.startsWith('"') && !code.endsWith("Expected"))
    return "unterminated string or invalid escape";
  if (expected === EXPECTED_KEY) return `expected ${EXPECTED_KEY}`;
  return `expected ${expected}, found ${/^[A-Za-z_]+/.exec(rest)?.[0] ?? rest.charAt(0)}`;
}
