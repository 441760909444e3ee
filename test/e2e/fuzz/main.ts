// `npm run fuzz -- --minutes N --target T --seed S` fuzzes every component that reads external input.
import { createHash, randomInt } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";
import { print, readFlags, exitWithUsage } from "../../support/command-flags.js";
import { type Finding, fuzz } from "./fuzz.js";
import { TARGETS } from "./targets.js";

const MAX_SEED = 1_000_000_000;
const MAX_SHOWN_CHARS = 400;
const FINDINGS_DIR = fileURLToPath(new URL("found", import.meta.url));

const USAGE = `npm run fuzz -- [--minutes N] [--target T] [--seed S] [--inputs N]
targets, each for its share of the time:
${TARGETS.map(({ name, about }) => `  ${name.padEnd(8)} ${about}`).join("\n")}`;

const FLAGS = {
  minutes: { type: "string", default: "1" },
  target: { type: "string" },
  seed: { type: "string" },
  inputs: { type: "string" },
  help: { type: "boolean", default: false },
} as const;

/** Saves the input in `found/`, where the tests replay it. */
function saveFinding(target: string, { input }: Finding): string {
  const hash = createHash("sha256").update(input).digest("hex").slice(0, 12);
  mkdirSync(FINDINGS_DIR, { recursive: true });
  const file = `${FINDINGS_DIR}/${target}-${hash}.json`;
  writeFileSync(file, `${input}\n`);
  return file;
}

const values = readFlags(FLAGS, USAGE);
if (values.help) {
  print(USAGE);
  process.exit(0);
}
const chosen = TARGETS.filter(({ name }) => name === (values.target ?? name));
if (chosen.length === 0)
  exitWithUsage(`--target ${values.target ?? ""}: there is none of that name`, USAGE);
const minutes = Number(values.minutes);
if (!(minutes > 0)) exitWithUsage(`--minutes ${values.minutes}: give a number above 0`, USAGE);
const maxInputs = Number(values.inputs ?? Infinity);

let failures = 0;
for (const target of chosen) {
  const seed = Number(values.seed ?? randomInt(MAX_SEED));
  const deadlineMs = performance.now() + (minutes * 60_000) / chosen.length;
  const shouldStop = (inputs: number): boolean =>
    inputs >= maxInputs || performance.now() > deadlineMs;
  const { inputs, findings } = await fuzz(target, seed, shouldStop);
  print(`${target.name}: ${inputs} inputs from seed ${seed}, ${findings.length} failures`);
  for (const finding of findings) {
    failures += 1;
    const file = saveFinding(target.name, finding);
    print(`  seed ${finding.seed}, saved in ${file}`);
    print(`  ${finding.input.slice(0, MAX_SHOWN_CHARS)}\n  ${inspect(finding.error)}`);
  }
}
process.exit(failures > 0 ? 1 : 0);
