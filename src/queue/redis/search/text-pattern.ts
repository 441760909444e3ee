// Text search in strings and in undecoded bytes from Redis.

const REGEX_SPECIAL = /[\\^$.*+?()[\]{}|/-]/;
const JSON_PUNCTUATION = /\s*([:,{}[\]])\s*/;
const JSON_SPACE = "[ \\t\\r\\n]*";
const WORD = /[\p{L}\p{M}\p{N}_]/u;
/** Scripts that put no spaces around a word of another script. */
const UNSPACED = /[\p{sc=Han}\p{sc=Hiragana}\p{sc=Katakana}\p{sc=Hangul}\p{sc=Thai}]/u;
/** Punctuation continues a word only if it has a letter or digit on both sides, as in an email address. */
const WORD_BEFORE = new RegExp(`(${WORD.source})[.+@%'-]?$`, "u");
const WORD_AFTER = new RegExp(`^[.+@%-]?(${WORD.source})`, "u");

/** Finds a substring. It ignores case, and the way in which an encoder has escaped or spaced JSON. */
export class TextPattern {
  readonly #textRegex: RegExp;
  readonly #bytesRegex: RegExp;
  /** The first and last character, if the text must be whole. */
  readonly #edges: readonly (string | undefined)[] | undefined;

  /** @param isWhole a match must not be part of a longer word, number or address */
  constructor(text: string, isWhole: boolean) {
    this.#edges = isWhole ? [Array.from(text).at(0), Array.from(text).at(-1)] : undefined;
    const forms = [literalPattern(text), Array.from(text, jsonPattern).join("")];
    const source = (text.includes('"') ? [...forms, fragmentPattern(text)] : forms).join("|");
    this.#textRegex = new RegExp(source);
    this.#bytesRegex = new RegExp(Buffer.from(source).toString("latin1"));
  }

  isIn(text: string): boolean {
    const edges = this.#edges;
    if (!this.#textRegex.test(text)) return false;
    if (edges === undefined) return true;
    const plain = withoutEscapes(text);
    for (const { index, 0: match } of plain.matchAll(new RegExp(this.#textRegex, "g"))) {
      const end = index + match.length;
      const before = WORD_BEFORE.exec(plain.slice(Math.max(0, index - 3), index))?.[1];
      const after = WORD_AFTER.exec(plain.slice(end, end + 3))?.[1];
      if (!continues(edges[0], before) && !continues(edges[1], after)) return true;
    }
    return false;
  }

  /** Whether the UTF-8 bytes contain the text. */
  isInBytes(bytes: Buffer): boolean {
    return this.#bytesRegex.test(bytes.toString("latin1"));
  }
}

function continues(edge = "", neighbor: string | undefined): boolean {
  return (
    neighbor !== undefined && WORD.test(edge) && UNSPACED.test(edge) === UNSPACED.test(neighbor)
  );
}

/** An escape sequence ends in a letter or a digit, whatever it stands for. */
function withoutEscapes(json: string): string {
  return json.replace(/\\{1,2}(?:u([\da-fA-F]{4})|[nrt])/g, (_, code: string | undefined) =>
    code === undefined ? " " : String.fromCharCode(Number.parseInt(code, 16)),
  );
}

function literalPattern(text: string): string {
  return Array.from(text, characterPattern).join("");
}

/** Matches a piece of JSON, also if it is inside a JSON string, as a job's arguments can be. */
function fragmentPattern(text: string): string {
  const asWritten = (character: string): string =>
    character === '"' ? '\\\\?"' : character === "\\" ? "\\\\" : jsonPattern(character);
  return text
    .split(JSON_PUNCTUATION)
    .filter((part) => part !== "")
    .map((part) => Array.from(part, asWritten).join(""))
    .join(JSON_SPACE);
}

/** Matches a character in a JSON string. Encoders differ in what they escape, except for letters and digits. */
function jsonPattern(character: string): string {
  if (/\w/.test(character)) return characterPattern(character);
  const escape = (unit: string): string =>
    `\\\\{1,2}${literalPattern(`u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`)}`;
  const forms = [
    literalPattern(JSON.stringify(character).slice(1, -1)),
    ...casesOf(character).map((one) => one.split("").map(escape).join("")),
  ];
  if (character === "/") forms.push(literalPattern("\\/"));
  return `(?:${forms.join("|")})`;
}

function characterPattern(character: string): string {
  const cases = casesOf(character);
  if (cases.length === 1) return REGEX_SPECIAL.test(character) ? `\\${character}` : character;
  // A class cannot hold a character of several bytes.
  return /\w/.test(character) ? `[${cases.join("")}]` : `(?:${cases.join("|")})`;
}

/** Omits the forms of several characters, such as "SS" for "ß". */
function casesOf(character: string): string[] {
  const upper = character.toUpperCase();
  const cases = new Set([character, character.toLowerCase(), upper, upper.toLowerCase()]);
  return [...cases].filter(({ length }) => length === character.length);
}
