// Reads the free space of the disk that holds Redis's files. A server cannot log that its own disk is full.
import { statfs } from "node:fs/promises";

/** With less than this, the next write is likely to fail. */
export const MIN_FREE_BYTES = 1_048_576;

export async function freeBytesIn(folder: string): Promise<number> {
  const { blocks, bavail, bsize } = await statfs(folder);
  // Some virtual file systems report no size.
  return blocks === 0 ? Infinity : bavail * bsize;
}

export function fullDiskCause(folder: string): string {
  return `the disk of ${folder} is full; free some space`;
}
