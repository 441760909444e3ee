// Checks the invariants that hold for any mesh once its faults are healed: no acknowledged task is lost, each
// task finishes once, no task has two owners at a time, and no term has two leaders.
import type { Journal, JournalLine } from "./journal.js";
import { markOf, type MeshHistory, type RoleChange, type Submission } from "./mesh-history.js";
import type { MeshHttp, TaskView } from "./mesh-http.js";
import { waitFor } from "./wait-for.js";

/** An id that no task has. */
const NO_TASK = "00000000000000000000000000";
const FINISHED: readonly string[] = ["completed", "dead", "cancelled"];

export interface ObservedMesh {
  readonly http: MeshHttp;
  readonly history: MeshHistory;
  readonly journal: Journal;
}

/**
 * Waits until every acknowledged task has finished, and returns the violations.
 * @throws Error if the tasks do not finish in time
 */
export async function violations({ http, history, journal }: ObservedMesh): Promise<string[]> {
  const acknowledged = new Set(history.acknowledged());
  const tasks = await waitFor("every acknowledged task has finished", async () => {
    await waitForRedis(http);
    const all = await allTasks(http);
    const unfinished = all.filter(
      ({ id, status }) => acknowledged.has(id) && !FINISHED.includes(status),
    );
    if (unfinished.length > 0) {
      const examples = unfinished.slice(0, 3).map(({ id, status }) => `${id} is ${status}`);
      throw new Error(`${unfinished.length} have not ended: ${examples.join(", ")}`);
    }
    return all;
  });
  const { submissions, roles } = history;
  return violationsOf({ submissions, roles, lines: journal.lines(), tasks });
}

/** Everything recorded about a run. */
export interface RunRecord {
  readonly submissions: readonly Submission[];
  readonly roles: readonly RoleChange[];
  readonly lines: readonly JournalLine[];
  /** The final state of every task. */
  readonly tasks: readonly TaskView[];
}

/** Returns one sentence for each violation. */
export function violationsOf({ submissions, roles, lines, tasks }: RunRecord): string[] {
  return [
    ...lostTasks(submissions, tasks),
    ...rejectedButStored(submissions, tasks),
    ...tasks.flatMap(completionViolations),
    ...ownershipViolations(lines, tasks),
    ...duplicateLeaders(roles),
  ];
}

/** Waits until Redis has applied everything acknowledged so far, because a listing alone may be stale. */
async function waitForRedis(http: MeshHttp): Promise<void> {
  const { status } = await http.call("GET", `/tasks/${NO_TASK}?consistency=linearizable`);
  if (status !== 404) throw new Error(`a linearizable read returned status ${status}`);
}

async function allTasks(http: MeshHttp): Promise<TaskView[]> {
  const found: TaskView[] = [];
  let cursor: string | null = "";
  while (cursor !== null) {
    const query: string = cursor === "" ? "" : `&cursor=${encodeURIComponent(cursor)}`;
    const page: { readonly tasks: TaskView[]; readonly nextCursor: string | null } =
      await http.expectOk("GET", `/tasks?limit=1000${query}`);
    found.push(...page.tasks);
    cursor = page.nextCursor;
  }
  return found;
}

function lostTasks(submissions: readonly Submission[], tasks: readonly TaskView[]): string[] {
  const storedIds = new Set(tasks.map(({ id }) => id));
  return submissions.flatMap((one) => {
    return one.kind === "acknowledged" && !storedIds.has(one.id) ? [`${one.id} was lost`] : [];
  });
}

function rejectedButStored(
  submissions: readonly Submission[],
  tasks: readonly TaskView[],
): string[] {
  const storedMarks = new Set(tasks.map(markOf));
  return submissions
    .filter(({ kind, mark }) => kind === "refused" && storedMarks.has(mark))
    .map(({ mark }) => `${mark} was refused and is there`);
}

function completionViolations({ id, status, history }: TaskView): string[] {
  const completions = history.filter(({ outcome }) => outcome === "completed").length;
  const found: string[] = [];
  if (completions !== (status === "completed" ? 1 : 0)) {
    found.push(`${id} is ${status} and was completed ${completions} times`);
  }
  const fences = history.map(({ fence }) => fence);
  if (fences.some((fence, index) => index > 0 && fence <= (fences[index - 1] ?? 0))) {
    found.push(`${id} has fences out of order: ${fences.join(", ")}`);
  }
  return found;
}

/** What a handler did under one fence. */
interface Run {
  readonly node: string;
  readonly fence: number;
  readonly startedAtMs: number;
  /** When it finished or was aborted, whichever came first. Infinity if neither happened. */
  readonly endedAtMs: number;
}

function ownershipViolations(lines: readonly JournalLine[], tasks: readonly TaskView[]): string[] {
  const byTask = new Map<string, JournalLine[]>();
  for (const line of lines) byTask.set(line.id, [...(byTask.get(line.id) ?? []), line]);
  const records = new Map(tasks.map((task) => [task.id, task]));
  return [...byTask].flatMap(([id, taskLines]) => {
    const runs = runsOf(taskLines, records.get(id)?.type === "note");
    return [...overlaps(id, runs), ...workerMismatches(id, runs, records.get(id))];
  });
}

/** Every start counts as a separate run, so that a second start under the same fence is detected. */
function runsOf(lines: readonly JournalLine[], isInstant: boolean): Run[] {
  return lines
    .filter(({ event }) => event === "started")
    .map(({ node, fence, atNs }) => {
      const startedAtMs = msOf(atNs);
      const endEvents = lines.filter(
        (line) => line.event !== "started" && line.fence === fence && line.node === node,
      );
      // Infinity if no event finished the run.
      const endedAtMs = Math.min(...endEvents.map((line) => msOf(line.atNs)));
      return { node, fence, startedAtMs, endedAtMs: isInstant ? startedAtMs : endedAtMs };
    })
    .sort((a, b) => a.fence - b.fence || a.startedAtMs - b.startedAtMs);
}

const msOf = (atNs: string): number => Number(BigInt(atNs)) / 1e6;

function overlaps(id: string, runs: readonly Run[]): string[] {
  return runs.flatMap((run, index) => {
    const previous = runs[index - 1];
    if (previous === undefined) return [];
    const owners = `${previous.node} (fence ${previous.fence}) and ${run.node} (fence ${run.fence})`;
    if (previous.fence === run.fence) return [`${id} was started twice under one fence: ${owners}`];
    const overlapMs = previous.endedAtMs - run.startedAtMs;
    if (overlapMs <= 0) return [];
    if (overlapMs === Infinity) {
      return [`${id} had two owners from its start under fence ${run.fence}: ${owners}`];
    }
    return [`${id} had two owners for ${overlapMs.toFixed(1)} ms: ${owners}`];
  });
}

/** Checks that each attempt still in the task's history names the node that ran it. */
function workerMismatches(id: string, runs: readonly Run[], task: TaskView | undefined): string[] {
  return runs.flatMap(({ node, fence }) => {
    const attempt = task?.history.find((one) => one.fence === fence);
    if (attempt === undefined || attempt.workerId === node) return [];
    return [`${id} was run by ${node} under fence ${fence}, which was ${attempt.workerId}'s`];
  });
}

function duplicateLeaders(roles: readonly RoleChange[]): string[] {
  const leaders = new Map<number, Set<string>>();
  for (const { node, term, role } of roles) {
    if (role === "leader") leaders.set(term, (leaders.get(term) ?? new Set()).add(node));
  }
  return [...leaders]
    .filter(([, nodes]) => nodes.size > 1)
    .map(([term, nodes]) => `term ${term} had several leaders: ${[...nodes].join(", ")}`);
}
