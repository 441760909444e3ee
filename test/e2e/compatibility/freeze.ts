// Has a release write the files that its format lacks in frozen/. The argument is the format.
import { existsSync, statSync } from "node:fs";
import path from "node:path";
import { freezeMesh } from "./freeze-mesh.js";
import { frozenFile, type Part, PARTS } from "./frozen-files.js";
import { type Release, RELEASES } from "./releases.js";
import { freezeConfig } from "./stored-config.js";
import { freezeInit } from "./stored-init.js";
import { freezeOutbox } from "./stored-outbox.js";

const WRITERS: Record<Part, (release: Release, file: string) => Promise<void>> = {
  mesh: freezeMesh,
  config: freezeConfig,
  outbox: freezeOutbox,
  init: freezeInit,
};

const release = RELEASES.find(({ formatVersion }) => String(formatVersion) === process.argv[2]);
if (release === undefined)
  throw new Error("pass the format of a release in test/e2e/compatibility/releases.json");
// A failed job stores its error's stack, which would name this checkout.
Error.stackTraceLimit = 0;

for (const part of Object.keys(WRITERS) as Part[]) {
  const file = frozenFile(part, release.formatVersion);
  if (release.formatVersion < PARTS[part].sinceFormat || existsSync(file)) continue;
  await WRITERS[part](release, file);
  process.stdout.write(`${path.relative(".", file)}: ${statSync(file).size} bytes\n`);
}
