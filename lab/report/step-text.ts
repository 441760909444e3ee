// The wording of a trace, which the terminal and the trace page share.
import type { TraceStep } from "../check/verdict.js";

type Step = Omit<TraceStep, "nodes">;

export function timeText({ timeMs }: Step): string {
  return `${Math.round(timeMs)} ms`;
}

export function stepText({ kind, node, from, text }: Step): string {
  switch (kind) {
    case "message":
      return `${from} → ${node} ${text}`;
    case "lost":
      return `${from} → ${node} (lost) ${text}`;
    case "call":
      return `${node} your code: ${text}`;
    case "log":
      return `${node} logs: ${text}`;
    case "hazard":
      return `UNSAFE: ${text}`;
    case "violation":
      return `VIOLATION: ${text}`;
    case "fault":
    case "event":
    case "detail":
      return `${node} ${text}`.trim();
  }
}
