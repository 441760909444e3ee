// The files in frozen/. Each format has one for every kind of data that its release could store.
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { constants } from "node:zlib";
import { create } from "tar";

export const PARTS = {
  mesh: { name: "format-N.tar.br", sinceFormat: 1 },
  config: { name: "config-N.json", sinceFormat: 1 },
  outbox: { name: "outbox-N.json", sinceFormat: 4 },
  init: { name: "init-N.tar.br", sinceFormat: 6 },
};

export type Part = keyof typeof PARTS;

export function frozenFile(part: Part, formatVersion: number): string {
  const name = PARTS[part].name.replace("N", String(formatVersion));
  return fileURLToPath(new URL(`frozen/${name}`, import.meta.url));
}

/** Writes an archive with these entries of `folder`. */
export async function pack(file: string, folder: string, names: string[]): Promise<void> {
  const brotli = { params: { [constants.BROTLI_PARAM_LGWIN]: constants.BROTLI_MAX_WINDOW_BITS } };
  await create({ file, cwd: folder, portable: true, brotli }, names);
}

export const readJson = (file: string): unknown => JSON.parse(readFileSync(file, "utf8"));

export function writeJson(file: string, value: unknown): void {
  writeFileSync(file, `${JSON.stringify(value, null, 2)}\n`);
}
