// CRC-32C (Castagnoli, RFC 3720 appendix B.4), which Node's zlib lacks. Uses the CPU's instruction through
// a prebuilt addon if the platform has one, and slicing-by-8 otherwise.
import { createRequire } from "node:module";

type NativeCrc = (bytes: Uint8Array, previous: number) => number;

/** Below this size, the call into the addon costs more than it saves. */
const MIN_NATIVE_BYTES = 1_024;

/** Loaded on first use. */
let native: NativeCrc | "none" | undefined;

function loadNative(): NativeCrc | "none" {
  try {
    const require = createRequire(import.meta.url);
    return (require("@node-rs/crc32") as { readonly crc32c: NativeCrc }).crc32c;
  } catch {
    // There is no binary for this platform, or optional dependencies were omitted.
    return "none";
  }
}

/** Reflected form of the polynomial 0x1EDC6F41. */
const POLYNOMIAL = 0x82f63b78;
const SLICES = 8;

/** tables[slice * 256 + byte]: the effect of a byte that is followed by `slice` zero bytes. */
const tables = buildTables();

function buildTables(): Int32Array {
  const built = new Int32Array(SLICES * 256);
  for (let byte = 0; byte < 256; byte += 1) {
    let crc = byte;
    for (let bit = 0; bit < 8; bit += 1) crc = crc & 1 ? (crc >>> 1) ^ POLYNOMIAL : crc >>> 1;
    built[byte] = crc;
  }
  for (let offset = 256; offset < built.length; offset += 1) {
    const previous = built[offset - 256] ?? 0;
    built[offset] = (previous >>> 8) ^ (built[previous & 0xff] ?? 0);
  }
  return built;
}

/**
 * Returns the checksum of bytes [start, end). `previous` is the checksum of the preceding data, so `crc32c(b,
 * crc32c(a))` equals `crc32c(a + b)`.
 */
export function crc32c(
  bytes: Uint8Array,
  previous = 0,
  start = 0,
  end: number = bytes.byteLength,
): number {
  if (end - start >= MIN_NATIVE_BYTES) {
    native ??= loadNative();
    if (native !== "none") return native(bytes.subarray(start, end), previous);
  }
  // The `?? 0` fallbacks are never used and have no measurable cost.
  let crc = ~previous;
  let offset = start;
  for (; offset + SLICES <= end; offset += SLICES) {
    const low =
      crc ^
      ((bytes[offset] ?? 0) |
        ((bytes[offset + 1] ?? 0) << 8) |
        ((bytes[offset + 2] ?? 0) << 16) |
        ((bytes[offset + 3] ?? 0) << 24));
    crc =
      (tables[0x700 + (low & 0xff)] ?? 0) ^
      (tables[0x600 + ((low >>> 8) & 0xff)] ?? 0) ^
      (tables[0x500 + ((low >>> 16) & 0xff)] ?? 0) ^
      (tables[0x400 + (low >>> 24)] ?? 0) ^
      (tables[0x300 + (bytes[offset + 4] ?? 0)] ?? 0) ^
      (tables[0x200 + (bytes[offset + 5] ?? 0)] ?? 0) ^
      (tables[0x100 + (bytes[offset + 6] ?? 0)] ?? 0) ^
      (tables[bytes[offset + 7] ?? 0] ?? 0);
  }
  for (; offset < end; offset += 1)
    crc = (crc >>> 8) ^ (tables[(crc ^ (bytes[offset] ?? 0)) & 0xff] ?? 0);
  return ~crc >>> 0;
}
