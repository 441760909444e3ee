// Runs a TypeScript benchmark in this directory without a build: node bench/run.mjs queues --help
import { readdirSync, readFileSync } from "node:fs";
import { runnerImport } from "vite";

const folder = new URL("./", import.meta.url);
/**
 * A file is a benchmark if its first comment contains its own command. The comment's first sentence is its
 * summary.
 * @type {ReadonlyMap<string, string>}
 */
const benchmarks = new Map(
  readdirSync(folder)
    .filter((file) => file.endsWith(".ts"))
    .map((file) => /** @type {const} */ ([file.slice(0, -".ts".length), firstComment(file)]))
    .filter(([name, comment]) => new RegExp(`(bench --|run\\.mjs) ${name}\\b`).test(comment))
    .map(([name, comment]) => [name, comment.split(/[.:] /)[0] ?? ""]),
);

const [first] = process.argv.slice(2);
const wantsHelp = first === "--help" || first === "-h";
if (!wantsHelp && (first?.startsWith("-") ?? true)) process.argv.splice(2, 0, "headline");

const [name = ""] = process.argv.slice(2);
if (benchmarks.has(name)) await runnerImport(new URL(`${name}.ts`, folder).pathname);
else {
  const width = Math.max(...[...benchmarks.keys()].map((one) => one.length));
  const lines = [...benchmarks].map(([one, summary]) => `  ${one.padEnd(width)}  ${summary}\n`);
  const usage = `Usage: npm run bench -- [NAME] [options]\n\n${lines.join("")}`;
  if (wantsHelp) process.stdout.write(usage);
  else {
    process.stderr.write(`Unknown benchmark "${name}".\n${usage}`);
    process.exitCode = 2;
  }
}

/** @param {string} file */
function firstComment(file) {
  const lines = readFileSync(new URL(file, folder), "utf8").split("\n");
  const end = lines.findIndex((line) => !line.startsWith("// "));
  return lines
    .slice(0, end)
    .map((line) => line.slice("// ".length))
    .join(" ");
}
