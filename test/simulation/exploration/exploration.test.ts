// Runs the explorer to check that it exhausts a small scope, that its reductions hide nothing, and that it
// prints a trace for each violation.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, describe, expect, test } from "vitest";
import { compile, remove } from "../raft/compile.mjs";
import { mutate, readMutations, runNode } from "../raft/mutants.mjs";

const cwd = mkdtempSync(path.join(tmpdir(), "taskmesh-exploration-"));

afterAll(() => {
  for (const folder of buildFolders.values()) remove(folder);
  rmSync(cwd, { recursive: true });
});

/** One build per variant of the core. */
const buildFolders = new Map<string, string>();
let mutations: Awaited<ReturnType<typeof readMutations>> | undefined;

/** Compiles the core, optionally with the named mutation. */
async function compileCore(bug = ""): Promise<string> {
  const known = buildFolders.get(bug);
  if (known !== undefined) return known;
  if (bug !== "") mutations ??= await readMutations([]);
  const replaced = (mutations ?? [])
    .filter((mutation) => mutation.bug === bug)
    .map((mutation) => [mutation.file, mutate(mutation)] as const);
  const folder = compile(new Map(replaced), { isOpen: true });
  buildFolders.set(bug, folder);
  return folder;
}

async function explore(args: readonly string[], bug?: string) {
  const main = path.join(await compileCore(bug), "test/simulation/exploration/main.js");
  return runNode([main, ...args], cwd);
}

const clusterCountIn = (output: string) => / states of (\d+) clusters/.exec(output)?.[1];

describe("the explorer", { timeout: 120_000 }, () => {
  test("exhausts a small scope and finds no violation", async () => {
    const { code, output } = await explore(["--scope", "small"]);

    expect(output).toContain("these are all, and the invariants hold in each");
    expect(output).toContain("1 of 1 scopes walked whole");
    expect(code).toBe(0);
  });

  test("reaches the same cluster states with and without reduction", async () => {
    const [reduced, unreduced] = await Promise.all([
      explore(["--scope", "least"]),
      explore(["--scope", "least", "--unreduced"]),
    ]);

    expect(reduced.output).toContain("these are all");
    expect(unreduced.output).toContain("these are all");
    expect(clusterCountIn(unreduced.output)).toBe(clusterCountIn(reduced.output));
  });

  test("prints a step-by-step trace to a violation", async () => {
    const bug = "votes for several candidates in a term";
    const { code, output } = await explore(["--scope", "small"], bug);

    expect(code).toBe(1);
    expect(output).toMatch(/breaks (one vote a term|election safety|core threw)/);
    expect(output).toMatch(/n\d has waited for a leader long enough {2}\[candidate t1, /);
    expect(output).toMatch(/n\d gets from n\d: vote-request t1 last=0@0/);
  });

  test("checks a commit against the configuration that decided it, even if the next one is in the log", async () => {
    const bug = "commits with either majority of a joint configuration";
    const { code, output } = await explore(["--scope", "membership"], bug);

    expect(code).toBe(1);
    expect(output).toContain("breaks commit needs a quorum on disk: n1 commits entry 2");
  });
});
