// `npm run explore -- [--scope NAME] [--max-states N]` explores the scopes in turn, and reports each one's
// state count and whether it was exhausted.
import { print, readFlags, exitWithUsage } from "../../support/command-flags.js";
import { explore, type Exploration } from "./explore.js";
import type { Scope } from "./scope.js";
import { SCOPES } from "./scopes.js";

const USAGE = `npm run explore -- [options]
  --scope NAME    one of them: ${SCOPES.map(({ name }) => name).join(", ")} (default: all)
  --max-states N  give a scope up after so many states (default: never)
  --unreduced     go on from states that others cover, too: the clusters must be as many
  --mutations     put each deliberate bug of \`npm run mutate\` into the core, and count those that are found`;

const FLAGS = {
  scope: { type: "string" },
  "max-states": { type: "string" },
  unreduced: { type: "boolean", default: false },
  help: { type: "boolean", default: false },
} as const;

const describeLimits = ({ voters, nonMembers = 0, allowed, slowDisks }: Scope): string => {
  const counts = Object.entries(allowed).map(([kind, count]) => `${kind} ${count}`);
  const disks = slowDisks === true ? "slow disks" : "instantly durable writes";
  return [`${voters + nonMembers} servers`, ...counts, disks].join(", ");
};

const report = (result: Exploration, elapsedMs: number): void => {
  const { states, clusters, steps, depth, isExhausted, finding } = result;
  const summary = `${states} states of ${clusters} clusters, ${steps} steps, maximum depth ${depth}`;
  const seconds = (elapsedMs / 1_000).toFixed(1);
  if (finding !== undefined) {
    print(`  breaks ${finding.violation.message}`);
    for (const line of finding.path) print(`    ${line}`);
  }
  const verdict = isExhausted
    ? "these are all, and the invariants hold in each"
    : "the state space was not exhausted";
  print(`  ${summary}, in ${seconds} s: ${verdict}`);
};

const main = (): void => {
  const flags = readFlags(FLAGS, USAGE);
  if (flags.help) {
    print(USAGE);
    return;
  }
  const maxStates = Number(flags["max-states"] ?? Infinity);
  if (!(maxStates > 0))
    exitWithUsage(`--max-states ${flags["max-states"] ?? ""}: give a number above 0`, USAGE);
  const selected = SCOPES.filter(({ name }) => name === (flags.scope ?? name));
  if (selected.length === 0)
    exitWithUsage(`--scope ${flags.scope ?? ""}: there is none of that name`, USAGE);
  let states = 0;
  let exhausted = 0;
  for (const scope of selected) {
    print(`${scope.name}: ${scope.description}\n  ${describeLimits(scope)}`);
    const startMs = performance.now();
    const result = explore(scope, { maxStates, isReduced: !flags.unreduced });
    report(result, performance.now() - startMs);
    states += result.states;
    if (result.isExhausted) exhausted += 1;
    if (result.finding !== undefined) break;
  }
  print(`${states} states; ${exhausted} of ${selected.length} scopes walked whole`);
  process.exitCode = exhausted === selected.length ? 0 : 1;
};

main();
