// Writes a file of secrets anew, so that whoever reads it meanwhile has either the old one or the new one.
import { closeSync, fsyncSync, openSync, renameSync, rmSync, writeSync } from "node:fs";
import { AccessError } from "./errors.js";

/**
 * Its owner alone may read the file. A second command that comes meanwhile is refused, as one of the two changes would be
 * lost.
 * @param content of the new file; called once nobody else can change it
 * @throws AccessError, and whatever `content` throws
 */
export function replaceFile(file: string, content: () => string): void {
  const next = `${file}.new`;
  let opened: number;
  try {
    opened = openSync(next, "wx", 0o600);
  } catch (error) {
    const code = codeOf(error);
    throw new AccessError(
      code === "EEXIST"
        ? `${next} exists: another command is changing ${file}; remove it if none is running`
        : `${next} cannot be written (${code})`,
    );
  }
  try {
    writeSync(opened, content());
    fsyncSync(opened);
  } catch (error) {
    rmSync(next);
    throw error;
  } finally {
    closeSync(opened);
  }
  renameSync(next, file);
}

export function isMissing(file: string): boolean {
  try {
    closeSync(openSync(file, "r"));
    return false;
  } catch (error) {
    return codeOf(error) === "ENOENT";
  }
}

/** Such as ENOENT. */
export function codeOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : String(error);
}
