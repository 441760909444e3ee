// The digest under which the Python SDK has recorded a call. Node.js has only the 32-byte variant of BLAKE2s, whose
// initial state differs.
import { blake2s } from "@noble/hashes/blake2.js";

const DIGEST_BYTES = 6;

export function pythonDigest(text: string): string {
  return Buffer.from(blake2s(Buffer.from(text), { dkLen: DIGEST_BYTES })).toString("hex");
}

/** Python's `repr` of a string without control characters. */
export function pythonRepr(text: string): string {
  const quote = text.includes("'") && !text.includes('"') ? '"' : "'";
  const escaped = text.replace(/[\\'\p{C}]|[^ \P{Z}]/gu, (character) => {
    if (character === "'" && quote === '"') return character;
    if (character === "'" || character === "\\") return `\\${character}`;
    const code = (character.codePointAt(0) ?? 0).toString(16);
    if (code.length > 4) return `\\U${code.padStart(8, "0")}`;
    return code.length > 2 ? `\\u${code.padStart(4, "0")}` : `\\x${code}`;
  });
  return quote + escaped + quote;
}
