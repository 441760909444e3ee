// Reads the markers with which the SDKs have kept a replay on its recorded path. A journal has only the order of
// outcomes, so a task that has needed more than that cannot be converted.
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import { type History, jsonOf, type Marker, numbered } from "./history.js";
import type { PythonOrder } from "./python-order.js";
import type { StepNames } from "./step-names.js";

const NATIVE_RACE =
  "a native timer, a thread or I/O outside steps may have won a race against one of its calls";
const SHARED_NAMES = "its parallel branches share step names, and their order cannot be replayed";
const INHERITED_WAIT = "a wait has taken over an earlier one, with a timeout of its own";

/** By type: why a marker prevents the conversion, if it does. */
export const OBSTACLES: Readonly<Record<string, (marker: Marker) => string | false>> = {
  races: () => NATIVE_RACE,
  paced: () => NATIVE_RACE,
  call: (marker) => (jsonOf(marker) as { open?: unknown }).open !== undefined && NATIVE_RACE,
  strict: () => SHARED_NAMES,
  aligned: () => SHARED_NAMES,
  notice: ({ subject }) => subject.startsWith("shared-name:") && SHARED_NAMES,
  causes: (marker) =>
    (jsonOf(marker) as [string, Cause][]).some(([, cause]) => isUnordered(cause)) && SHARED_NAMES,
  timeout: () => INHERITED_WAIT,
  limit: () => INHERITED_WAIT,
  "timed-out": () => "its wait for the handle of a child has timed out",
};

interface Cause {
  readonly shared?: string;
  readonly io?: true;
  readonly origin?: string;
  readonly drifted?: boolean;
}

type Detour =
  | { readonly effects: { name: string }[]; readonly hasThrown?: boolean }
  | [labels: string[], missed: unknown, hasThrown: boolean];

function isUnordered({ shared, io, origin, drifted }: Cause): boolean {
  return drifted === true || (shared !== undefined && (io === true || origin === "limiter"));
}

export function checkPaths(history: History, order: PythonOrder, names: StepNames): void {
  let hasOpenCall = false;
  for (const { open, fired } of history
    .valuesOf<{ open: string[]; fired?: unknown }[]>("timers")
    .flat()) {
    hasOpenCall ||= open.some((key) => /^\d+ (step|sleep|waitFor)/.test(key));
    if (hasOpenCall && fired !== undefined) history.reject(NATIVE_RACE);
  }
  for (const detour of history.valuesOf<Detour>("detour")) {
    const [steps, hasThrown] = Array.isArray(detour)
      ? [detour[0].map((label) => label.slice("step '".length, -1)), detour[2]]
      : [detour.effects.map(({ name }) => name), detour.hasThrown];
    for (const step of steps) names.detours.add(step);
    if (hasThrown === true)
      history.reject(
        "a run has left the recorded path and thrown, so it may have compensated earlier steps",
      );
  }
  // A plain handler's nested steps have no prefix, so they would run again with their outer step.
  const isUnfinished = (step: string): boolean =>
    !history.result(step) && !history.marker(`caught:1:${step}`);
  if (
    !history.isWorkflow &&
    (order.mayBeInsideStep || history.valuesOf<string>("nested").some(isUnfinished))
  )
    history.reject("a step of a plain handler is unfinished, and has nested steps");
}

/** A journal lists only the patches that apply. For the others, the task is still before its position. */
export function convertPatches(history: History): void {
  for (const marker of history.ofType("patched")) {
    const value = jsonOf(marker) as Record<string, boolean> | [string, [number, boolean][]][];
    const decisions = Array.isArray(value)
      ? value.flatMap(([name, calls]) =>
          calls.map(([number, applies]) => [numbered(name, number), applies] as const),
        )
      : Object.entries(value);
    for (const [name, applies] of decisions)
      if (applies)
        history.add(marker.position, marker, {
          type: FactType.COMPLETED,
          kind: CallKind.PATCH,
          name,
        });
  }
}
