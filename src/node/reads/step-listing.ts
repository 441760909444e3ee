// Turns the markers that the SDKs store into failed tries and unused steps.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import {
  type ListTaskStepsResponse,
  type Step,
  type StepFailure,
  StepKind,
} from "../../gen/mesh/v1/steps.js";

const FAILED_MARKER = new RegExp(`^${RESERVED_STEP_PREFIX}failed:\\d+:`);
const UNUSED_MARKER = `${RESERVED_STEP_PREFIX}unused:`;

type ReadPage = (cursor: string) => Promise<ListTaskStepsResponse>;

export async function publicPage(cursor: string, read: ReadPage): Promise<ListTaskStepsResponse> {
  const page = await read(cursor);
  const unused = await unusedKeys((at) => (at === cursor ? Promise.resolve(page) : read(at)));
  const steps = page.steps
    .filter(({ name }) => !name.startsWith(RESERVED_STEP_PREFIX))
    .map((step) => (unused.has(keyOf(step)) ? { ...step, unused: true } : step));
  return { ...page, steps, failures: page.steps.flatMap(failuresOf) };
}

/** The latest marker wins, and its positions count from the first page, so this reads every page. */
async function unusedKeys(read: ReadPage): Promise<ReadonlySet<string>> {
  const keys: string[] = [];
  let positions: unknown;
  let cursor = "";
  do {
    const page = await read(cursor);
    for (const step of page.steps) {
      keys.push(keyOf(step));
      if (step.kind === StepKind.RUN && step.name.startsWith(UNUSED_MARKER))
        positions = JSON.parse(step.value ?? "[]");
    }
    cursor = page.nextCursor;
  } while (cursor !== "");
  const listed = new Set<unknown>(Array.isArray(positions) ? positions : []);
  return new Set(keys.filter((_, position) => listed.has(position)));
}

function keyOf({ kind, name }: Step): string {
  return `${kind} ${name}`;
}

/** Omits the error's other properties, because callers who may not read payloads see the result. */
function failuresOf(step: Step): StepFailure[] {
  const { kind, name, value = "null", attempt, startedAtMs, finishedAtMs = startedAtMs } = step;
  if (kind !== StepKind.RUN || !FAILED_MARKER.test(name)) return [];
  const stored = JSON.parse(value) as string | { name?: unknown; message?: unknown } | null;
  const parts = typeof stored === "string" ? [stored] : [stored?.name, stored?.message];
  const error = parts.filter((part) => typeof part === "string").join(": ");
  return [{ name: name.replace(FAILED_MARKER, ""), error, attempt, startedAtMs, finishedAtMs }];
}
