// Runs luacheck on the project's Lua, as one of the checks of `npm test`.
import { fileURLToPath } from "node:url";
import { runnerImport } from "vite";

/** @type {{ module: typeof import("./lint.js") }} */
const { module: lint } = await runnerImport(fileURLToPath(new URL("lint.ts", import.meta.url)));
const files = lint.readLuaFiles();
const problems = [...lint.conventionProblems(files), ...lint.luacheckProblems(files)];
for (const problem of problems) console.log(problem);
process.exitCode = problems.length > 0 ? 1 : 0;
