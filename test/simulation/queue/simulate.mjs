// Entry point of `npm run simulate:queue`.
import { rmSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { compile } from "./compile.mjs";

const folder = await compile();
process.on("exit", () => rmSync(folder, { recursive: true }));
await import(pathToFileURL(join(folder, "main.mjs")).href);
