// Selects the few steps of a failed run that explain the failure.
import type { TraceStep } from "../check/verdict.js";

const MAX_FAULTS = 8;
const MAX_EVENTS = 14;
const MAX_LOG_LINES = 3;
const STEPS_BEFORE_CAUSE = 2;
const STEPS_BEFORE_VIOLATION = 4;
const NODE_IDS = /\b([nw]\d+|registry|store)\b/g;
const TASK_IDS = /\btask-\d+\b/g;
/** Without a hazard, the last two of these events are the likeliest causes. */
const DECISIONS = /is leader|deletes/;

/**
 * Returns the last faults and events, and what led up to the cause and to the violation.
 *
 * @param relevant selects the messages and details that can be shown
 */
export function excerpt(steps: readonly TraceStep[], relevant = /^/): TraceStep[] {
  const violation = steps.at(-1);
  if (violation === undefined) return [];
  const ofKind = (kind: TraceStep["kind"]): TraceStep[] =>
    steps.filter((step) => step.kind === kind);
  const hazard = ofKind("hazard")[0];
  const tasks = new Set(`${violation.text} ${hazard?.text ?? ""}`.match(TASK_IDS));
  const isOnTopic = ({ text }: TraceStep): boolean =>
    tasks.size === 0 ||
    DECISIONS.test(text) ||
    (text.match(TASK_IDS)?.some((task) => tasks.has(task)) ?? true);
  const events = withoutRepetition(ofKind("event")).filter(isOnTopic).slice(-MAX_EVENTS);
  const causes =
    hazard === undefined ? events.filter(({ text }) => DECISIONS.test(text)).slice(-2) : [hazard];

  const before = (end: TraceStep): TraceStep[] => steps.slice(0, steps.indexOf(end));
  const leadUpTo = (end: TraceStep, count: number): TraceStep[] =>
    inputsOf(
      end,
      before(end).filter(
        (step) => relevant.test(step.text) && (isOnTopic(step) || step.timeMs === end.timeMs),
      ),
    ).slice(-count);
  const blamed = hazard ?? violation;
  const chosen = new Set([
    ...ofKind("fault").slice(-MAX_FAULTS),
    ...ofKind("log").slice(-MAX_LOG_LINES),
    ...events,
    ...causes.flatMap((cause) => [...leadUpTo(cause, STEPS_BEFORE_CAUSE), cause]),
    before(blamed).findLast(({ kind, node }) => kind === "call" && node === blamed.node),
    ...leadUpTo(violation, hazard === undefined ? STEPS_BEFORE_VIOLATION : 1),
    violation,
  ]);
  return steps.filter((step) => chosen.has(step));
}

/** For a Raft node, its own inputs, and its responses if it is stuck. Otherwise, the traffic of the nodes that the step names. */
function inputsOf(end: TraceStep, earlier: readonly TraceStep[]): TraceStep[] {
  const inputs = earlier.filter(({ kind }) => ["message", "lost", "detail"].includes(kind));
  if (end.nodes.some(({ log }) => log !== undefined)) {
    const isStuck = end.text.includes("did not apply");
    return inputs
      .filter(
        ({ node, from, kind }) =>
          kind !== "lost" && (node === end.node || (isStuck && from === end.node)),
      )
      .filter(({ text }, at, own) => !text.startsWith("timer") || at === own.length - 1);
  }
  const named: readonly string[] = end.text.match(NODE_IDS) ?? [end.node];
  const between = inputs.filter(
    ({ node, from = "" }) => named.includes(node) && named.includes(from),
  );
  return between.length > 0
    ? between
    : inputs.filter(({ node, from = "" }) => named.includes(node) || named.includes(from));
}

/** Drops an event that the next one repeats, and a campaign that its node goes on to win. */
function withoutRepetition(events: readonly TraceStep[]): TraceStep[] {
  const lines = events.map(({ node, text }) => `${node} ${text.replace(/, leader \w+$/, "")}`);
  const wonCampaigns = new Set(
    lines
      .filter((line) => line.includes("is leader"))
      .map((line) => line.replace("leader", "candidate")),
  );
  return events.filter(
    (_, at) => lines[at] !== lines[at + 1] && !wonCampaigns.has(lines[at] ?? ""),
  );
}
