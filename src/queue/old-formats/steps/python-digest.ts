// The digest under which the Python SDK has recorded a call: BLAKE2s (RFC 7693) with 6 bytes of output. Node.js has
// only the 32-byte variant, whose initial state differs.
const IV = [
  0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
];
/** The message schedule of each round, and the words of each mix, as hexadecimal digits. */
const SIGMA = digitsOf(
  "0123456789abcdef ea489fd61c02b753 b8c052fdae367194 7931dcbe265a40f8 905724afe1bc683d " +
    "2c6a0b834d75fe19 c51fed4a0763928b db7ec13950f4862a 6fe9b308c2d714a5 a2847615fb9e3cd0",
);
const MIXES = digitsOf("048c 159d 26ae 37bf 05af 16bc 278d 349e");
const BLOCK_BYTES = 64;
const DIGEST_BYTES = 6;

export function pythonDigest(text: string): string {
  const input = Buffer.from(text);
  const padded = Buffer.alloc(Math.max(1, Math.ceil(input.length / BLOCK_BYTES)) * BLOCK_BYTES);
  input.copy(padded);
  let state = IV.map((word, at) => (at === 0 ? word ^ 0x01010000 ^ DIGEST_BYTES : word));
  for (let end = BLOCK_BYTES; end <= padded.length; end += BLOCK_BYTES) {
    const block = padded.subarray(end - BLOCK_BYTES, end);
    state = compress(state, block, Math.min(end, input.length), end === padded.length);
  }
  const output = Buffer.alloc(4 * state.length);
  state.forEach((word, at) => output.writeInt32LE(word, 4 * at));
  return output.toString("hex", 0, DIGEST_BYTES);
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

function compress(state: number[], block: Buffer, length: number, isLast: boolean): number[] {
  const words = Int32Array.from([...state, ...IV]);
  const get = (at: number): number => words[at] ?? 0;
  const mix = (sum: number, term: number, rotated: number, bits: number): void => {
    words[sum] = get(sum) + term;
    const word = get(rotated) ^ get(sum);
    words[rotated] = (word >>> bits) | (word << (32 - bits));
  };
  words[12] = get(12) ^ length;
  if (isLast) words[14] = ~get(14);
  for (const schedule of SIGMA) {
    const message = (at: number): number => block.readInt32LE(4 * (schedule[at] ?? 0));
    MIXES.forEach(([a = 0, b = 0, c = 0, d = 0], at) => {
      mix(a, get(b) + message(2 * at), d, 16);
      mix(c, get(d), b, 12);
      mix(a, get(b) + message(2 * at + 1), d, 8);
      mix(c, get(d), b, 7);
    });
  }
  return state.map((word, at) => word ^ get(at) ^ get(at + 8));
}

function digitsOf(groups: string): number[][] {
  return groups.split(" ").map((group) => Array.from(group, (digit) => parseInt(digit, 16)));
}
