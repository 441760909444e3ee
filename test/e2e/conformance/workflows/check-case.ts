// Runs a case, and compares what happened with what it expects.
import { expect } from "vitest";
import { type Case, completed, type HandlerKind, type Sdk } from "./case.js";
import type { Instruction } from "./program.js";
import { matcherOf, outcomeOf, Run, type Target } from "./run.js";

/** The instructions that an interpreter lacks. */
const MISSING: Record<Sdk, readonly Instruction["op"][]> = {
  typescript: ["taskGroup", "waitFor"],
  "python-async": [],
  "python-blocking": ["all", "race", "start", "timer", "taskGroup", "waitFor"],
};

export function canRun(sdk: Sdk, kind: HandlerKind, spec: Case): boolean {
  const json = JSON.stringify([spec.main, spec.children, spec.deploys]);
  const uses = (op: string): boolean => json.includes(`"op":"${op}"`);
  if (kind !== (spec.handler ?? (uses("patched") ? "workflow" : kind))) return false;
  if (sdk === "python-blocking" && json.includes('"isParallel"')) return false;
  return (spec.only?.includes(sdk) ?? true) && !MISSING[sdk].some(uses);
}

/** @throws AssertionError that also shows the task and its log */
export async function checkCase(target: Target, kind: HandlerKind, spec: Case): Promise<void> {
  const run = new Run(target, spec);
  const { provider } = run;
  try {
    const task = await run.start(kind, () =>
      run.perform(spec.script ?? []).then(() => run.settled()),
    );
    const entries = provider.log
      .filter((entry) => !(spec.allowsRepeats && entry.endsWith("(repeated)")))
      .filter((entry) => !spec.optional?.includes(entry));
    const isMail = (entry: string): boolean => entry.startsWith("mail ");
    expect({
      outcome: outcomeOf(task),
      log: groupLike(
        spec.log,
        entries.filter((entry) => !isMail(entry)),
      ),
      mails: entries.filter(isMail).sort(),
      misuses: provider.misuses,
    }).toMatchObject({
      outcome: matcherOf(spec.outcome ?? completed()),
      log: spec.log.map((entry) => (typeof entry === "string" ? entry : entry.toSorted())),
      mails: (spec.mails ?? []).toSorted(),
      misuses: [],
    });
    for (const [action, ms] of Object.entries(spec.notBeforeMs ?? {}))
      expect(provider.requestedAtMs.get(action), action).toBeGreaterThanOrEqual(
        run.submittedAtMs + ms,
      );
  } catch (error) {
    const outcome = await run.client.get(run.id).then(outcomeOf, String);
    (error as Error).message +=
      `\ntask ${run.id}: ${JSON.stringify(outcome)}\nlog: ${provider.log.join(", ")}`;
    throw error;
  }
}

/** Gives the log the shape of the expected one, with each group sorted. */
function groupLike(expected: Case["log"], log: readonly string[]): Case["log"] {
  const rest = [...log];
  const groups = expected.flatMap((entry): Case["log"] =>
    typeof entry === "string" ? rest.splice(0, 1) : [rest.splice(0, entry.length).sort()],
  );
  return [...groups, ...rest];
}
