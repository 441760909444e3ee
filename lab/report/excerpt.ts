// Reduces the trace of a failed run to the few lines that explain the failure.

export interface TraceLine {
  /** "wrong" is a wrong result of the learner's code, and "log" is its console output. */
  readonly kind: "event" | "wrong" | "log";
  /** The virtual time, formatted. */
  readonly time: string;
  readonly node: string;
  readonly text: string;
}

const LINES_BEFORE_CALL = 7;
const LINES_AT_END = 5;
const NODE_IDS = /\b[nw]\d+\b/g;
const FAULTS = /^crashes|connected|^the link/;
/** The random ID of a forwarded read. */
const READ_ID = / #\d{6,}/;
const TIME_COLUMN = 10;

/** Parses a line of the simulator's trace. Keeps a message only when it arrives, and drops summaries. */
export function parseEvent(line: string): TraceLine | undefined {
  const [, time, node, text] = /^\s*(\S+) (\S+) +(.*)$/s.exec(line) ?? [];
  if (time === undefined || node === undefined || text === undefined) return undefined;
  return text.startsWith("→") || node === "all" ? undefined : { kind: "event", time, node, text };
}

/**
 * A safety violation is shown as the last wrong result, the events before it, and the final events on
 * the nodes that `violation` names. Other failures have no final event, so they are shown up to the
 * first wrong result.
 */
export function excerpt(
  lines: readonly TraceLine[],
  relevant: RegExp,
  violation: string | undefined,
): string[] {
  const relevantLines = lines.filter(
    ({ kind, text }) => kind !== "event" || relevant.test(text) || FAULTS.test(text),
  );
  const isWrongResult = ({ kind }: TraceLine): boolean => kind === "wrong";
  const callIndex =
    violation === undefined
      ? relevantLines.findIndex(isWrongResult)
      : relevantLines.findLastIndex(isWrongResult);
  const call = relevantLines[callIndex];
  const namedNodes: readonly string[] = violation?.match(NODE_IDS) ?? [];
  if (call === undefined)
    return linesInvolving(relevantLines, namedNodes).slice(-LINES_BEFORE_CALL).map(format);
  const before = linesInvolving(relevantLines.slice(0, callIndex), [call.node]).slice(
    -LINES_BEFORE_CALL,
  );
  const after =
    violation === undefined
      ? []
      : linesInvolving(relevantLines.slice(callIndex + 1), [call.node, ...namedNodes]);
  return [
    ...[...before, call].map(format),
    ...(after.length > LINES_AT_END ? ["...".padStart(TIME_COLUMN)] : []),
    ...after.slice(-LINES_AT_END).map(format),
  ];
}

/** Lines that involve one of the nodes, and all elections and crashes; every line if none is given. */
function linesInvolving(lines: readonly TraceLine[], nodes: readonly string[]): TraceLine[] {
  return lines.filter(({ kind, node, text }) => {
    if (kind === "wrong") return false;
    if (nodes.length === 0 || nodes.includes(node) || /^is leader|^crashes/.test(text)) return true;
    return !text.startsWith("is ") && (text.match(NODE_IDS) ?? []).some((id) => nodes.includes(id));
  });
}

function format({ kind, time, node, text }: TraceLine): string {
  if (kind === "event") {
    const subject = node === "net" ? "network:" : node;
    const event = text.startsWith("got ") ? text.slice("got ".length) : `${subject} ${text}`;
    return `${time.padStart(TIME_COLUMN)}  ${event.replace(READ_ID, "")}`;
  }
  const marker = (kind === "wrong" ? "your code" : "log").padStart(TIME_COLUMN);
  return `${marker}  ${node} ${text.replaceAll("\n", `\n${" ".repeat(TIME_COLUMN + 2)}`)}`;
}
