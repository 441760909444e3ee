// Entry point of `npm run mutate:queue`. Plants each bug of mutations.mjs, and runs seeds until one fails.
import { spawnSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { compile } from "./compile.mjs";
import { MUTATIONS } from "./mutations.mjs";

const { values } = parseArgs({
  options: { seeds: { type: "string", default: "200" }, only: { type: "string", default: "" } },
});
const selected = Object.entries(MUTATIONS).filter(([name]) => new RegExp(values.only).test(name));
let caught = 0;
for (const [name, [file, correct, faulty]] of selected) {
  const source = readFileSync(new URL(`../../../src/queue/${file}`, import.meta.url), "utf8");
  const mutated = source.replace(correct, faulty);
  if (mutated === source)
    throw new Error(`"${name}" no longer matches ${file}: update mutations.mjs`);
  const folder = await compile((path, text) =>
    path.endsWith(`/src/queue/${file}`) ? mutated : text,
  );
  if (file.endsWith(".lua")) writeFileSync(join(folder, file.replace("redis/", "")), mutated);
  const args = [
    join(folder, "main.mjs"),
    "--from",
    "1",
    "--seeds",
    values.seeds,
    "--bail",
    "--no-shrink",
  ];
  const { stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
  rmSync(folder, { recursive: true });
  const failure = /^seed \d+ failed: .{0,110}/m.exec(stdout)?.[0];
  if (failure !== undefined) caught += 1;
  process.stdout.write(`${name}: ${failure ?? `SURVIVED ${stderr}`}\n`);
}
process.stdout.write(`caught ${caught} of ${selected.length}\n`);
process.exitCode = caught === selected.length ? 0 : 1;
