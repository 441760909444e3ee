// Shows the state of a task, node or link with a shape, a word and a colour, so that no single cue is
// essential. The page uses colour only for states.
import type { ComponentChildren } from "preact";

/** Shapes in a 12 by 12 view box. `tone` names the colour in styles/tokens.css. */
const MARKS = {
  leader: { tone: "ink", shape: <circle cx="6" cy="6" r="4.5" fill="currentColor" /> },
  follower: { tone: "ink", shape: <circle cx="6" cy="6" r="4" /> },
  candidate: { tone: "waiting", shape: <circle cx="6" cy="6" r="4" stroke-dasharray="2.4 1.8" /> },
  learner: { tone: "ink", shape: <circle cx="6" cy="6" r="2.5" /> },
  running: { tone: "running", shape: <path d="M3.5 2v8l6.5-4z" fill="currentColor" /> },
  waiting: { tone: "waiting", shape: <path d="M4 2.5v7M8 2.5v7" /> },
  scheduled: { tone: "waiting", shape: <path d="M6 1.5a4.5 4.5 0 1 0 .01 0M6 3.5V6l2 1.2" /> },
  done: { tone: "done", shape: <path d="m2 6.5 2.8 2.8L10 3.5" /> },
  failed: { tone: "failed", shape: <path d="m2.5 2.5 7 7m0-7-7 7" /> },
  dead: { tone: "dead", shape: <path d="M2 2h8v8H2zM4 4l4 4m0-4L4 8" /> },
  cancelled: { tone: "quiet", shape: <path d="M2 6h8" /> },
  lost: { tone: "lost", shape: <path d="M6 1.5 10.5 10h-9zM6 5v2.2m0 1v.3" /> },
} as const;

export type MarkName = keyof typeof MARKS;

/** Maps the gateway's state names to marks. */
const MARK_BY_STATE: Readonly<Record<string, MarkName>> = {
  pending: "waiting",
  completed: "done",
  timed_out: "failed",
  abandoned: "cancelled",
  started: "running",
  unfinished: "waiting",
  undone: "cancelled",
  active: "done",
  paused: "waiting",
  retrying: "failed",
  stuck: "failed",
  draining: "waiting",
  drained: "cancelled",
  silent: "lost",
  frozen: "waiting",
  stopped: "dead",
  "pre-candidate": "candidate",
  healthy: "done",
  degraded: "failed",
  unhealthy: "dead",
  up: "done",
  down: "dead",
};

/** Returns the mark for a state or role name from the gateway. */
function markOf(state: string): MarkName {
  return MARK_BY_STATE[state] ?? (state in MARKS ? (state as MarkName) : "lost");
}

export function toneOf(state: string): string {
  return MARKS[markOf(state)].tone;
}

export interface StateMarkProps {
  /** The gateway's name for the state: "running", "dead", "leader", "lost". */
  readonly state: string;
  /** The label next to the shape. Defaults to the state's name. */
  readonly children?: ComponentChildren;
}

export function StateMark({ state, children = state }: StateMarkProps) {
  const { tone, shape } = MARKS[markOf(state)];
  return (
    <span class={`state tone-${tone}`}>
      <svg viewBox="0 0 12 12" aria-hidden="true">
        {shape}
      </svg>
      {children}
    </span>
  );
}
