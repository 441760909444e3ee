// Scans JSON tokens for what JSON.parse silently accepts: duplicate keys, of which it keeps the last, and
// integers that it rounds to fit a double.

/** The location of a fault, and a description worded to follow the value's name. */
export interface TokenFault {
  readonly path: readonly string[];
  readonly problem: string;
  readonly key?: string;
}

/** An object or array that is not yet closed. */
interface OpenContainer {
  /** Undefined for an array. */
  readonly keys: Set<string> | undefined;
  awaitsKey: boolean;
  /** The current key or index. */
  segment: string | number;
}

const NUMBER = /-?\d[\d.eE+-]*/y;
const INTEGER = /^-?\d+$/;

/** @param text must be valid JSON */
export function tokenFault(text: string): TokenFault | undefined {
  const open: OpenContainer[] = [];
  const path = (): string[] => open.map(({ segment }) => String(segment));
  for (let at = 0; at < text.length; at += 1) {
    const top = open.at(-1);
    const character = text.charAt(at);
    switch (character) {
      case "{":
        open.push({ keys: new Set(), awaitsKey: true, segment: "" });
        break;
      case "[":
        open.push({ keys: undefined, awaitsKey: false, segment: 0 });
        break;
      case "}":
      case "]":
        open.pop();
        break;
      case ",":
        if (top !== undefined) advance(top);
        break;
      case '"': {
        const end = endOfString(text, at);
        if (top?.awaitsKey === true && recordKey(top, text.slice(at, end))) {
          return {
            path: path().slice(0, -1),
            key: String(top.segment),
            problem: `has a duplicate key ${JSON.stringify(top.segment)}`,
          };
        }
        at = end - 1;
        break;
      }
      default: {
        NUMBER.lastIndex = at;
        const [token] = NUMBER.exec(text) ?? [];
        if (token === undefined) break;
        if (isRounded(token)) {
          const problem = `is outside the safe integer range and would be read as ${String(Number(token))}: send it as a string`;
          return { path: path(), problem };
        }
        at += token.length - 1;
      }
    }
  }
  return undefined;
}

function advance(open: OpenContainer): void {
  if (typeof open.segment === "number") open.segment += 1;
  else open.awaitsKey = true;
}

/** Records the key, and returns true if it is a duplicate. */
function recordKey(object: OpenContainer, literal: string): boolean {
  const key = JSON.parse(literal) as string;
  const isDuplicate = object.keys?.has(key) === true;
  object.keys?.add(key);
  object.segment = key.toWellFormed();
  object.awaitsKey = false;
  return isDuplicate;
}

/** Returns the index after the closing quote of the string that begins at `start`. */
export function endOfString(text: string, start: number): number {
  for (let at = start + 1; ; at += 1) {
    const character = text[at];
    if (character === "\\") at += 1;
    else if (character === '"' || character === undefined) return at + 1;
  }
}

/** Whether parsing would round the integer. */
function isRounded(token: string): boolean {
  if (!INTEGER.test(token)) return false;
  const value = Number(token);
  return !Number.isSafeInteger(value) && JSON.stringify(value) !== token;
}
