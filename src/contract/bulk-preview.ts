// Binds a bulk action to what its caller has seen. A preview names the tasks, and the action then takes their IDs.
// The mesh keeps nothing in between, so a preview outlasts a leader. This module must run in a browser.
import { SEARCH_LIMITS } from "./input/request-limits.js";

/** Why a bulk action skips a task. */
export const SKIP_TEXTS = {
  ineligible: "not in a state that this action applies to, or no longer matching",
  needed: "still needed by a parent, a child or a dependent task",
  "rolling-back": "already rolling back",
  superseded: "replaced by a later task",
  "key-held": "another task has the same unique key",
  "limit-deleted": "uses a named limit that was deleted",
  "parent-rolled-back": "only the parent, which has rolled back, can be retried",
  "seen-failure": "later steps have seen the failure, so it needs a retry from a step",
  "child-stopped": "stopped with a child, which must be retried or resolved instead",
} as const;

/** What a bulk action does to a task, beyond the obvious. */
export const EFFECT_TEXTS = {
  dependent: "also cancelled, for depending on a cancelled task",
  descendant: "also cancelled, as a descendant",
  restored: "also retried, as a dependent or descendant",
  aborted: "running, and will be aborted",
  "runs-on": "running in BullMQ or Celery, which lets a job run to its end",
  "rolls-back": "will run undos first",
  "was-cancelled": "cancelled earlier, not dead",
  "repeats-undone": "rolled back, so the undone steps, such as a charge, run again",
  "resumes-rollback": "will continue a stopped rollback",
  held: "needed by a parent or a failed dependent task, and skipped unless that is deleted too",
} as const;

export type SkipReason = keyof typeof SKIP_TEXTS;
export type BulkEffect = keyof typeof EFFECT_TEXTS;

const MAX_NAMED_TASKS = 3;
const RELATIVES: readonly BulkEffect[] = ["dependent", "descendant", "restored"];

/** What a bulk action would do. */
export interface Preview {
  /** The tasks to change, in order. */
  readonly ids: readonly string[];
  /** Why other selected tasks are left unchanged, by task ID. */
  readonly skipped: Readonly<Record<string, SkipReason>>;
  /** What else happens to the tasks and their relatives, by task ID. */
  readonly effects: Readonly<Record<string, BulkEffect>>;
  /** Tasks that finish after this log time are skipped. */
  readonly asOfMs: number;
}

/** What a previewed action did. */
export interface BulkResult {
  /** The tasks that were changed, without their relatives. */
  readonly ids: readonly string[];
  /** Why the preview's other tasks were not, by task ID. */
  readonly skipped: Readonly<Record<string, SkipReason>>;
}

interface PageRequest {
  readonly ids: string[] | undefined;
  readonly asOfMs: number | undefined;
  readonly cursor: string | undefined;
}

type Page<Body> = Promise<Body & { readonly nextCursor: string | null }>;

/** The calls of one action with one filter. */
export interface BulkCalls {
  preview(request: PageRequest): Page<Preview>;
  change(request: PageRequest): Page<Pick<BulkResult, "ids">>;
}

/** @param selected restricts the filter to these tasks */
export async function readPreview(
  calls: BulkCalls,
  selected?: readonly string[],
  asOfMs?: number,
): Promise<Preview> {
  const ids = new Set<string>();
  const skipped: Record<string, SkipReason> = {};
  const effects: Record<string, BulkEffect> = {};
  const relatives: Record<string, BulkEffect> = {};
  let latestMs = 0;
  for (const id of selected ?? []) skipped[id] = "ineligible";
  for await (const page of pagesOf((request) => calls.preview(request), selected, asOfMs)) {
    for (const id of page.ids) ids.add(id);
    Object.assign(skipped, page.skipped);
    for (const [id, effect] of Object.entries(page.effects))
      (RELATIVES.includes(effect) ? relatives : effects)[id] = effect;
    latestMs = page.asOfMs;
  }
  // Another page may select a task that one has skipped, or has named as a relative.
  const unselected = <T>(byTask: Record<string, T>): Record<string, T> =>
    Object.fromEntries(Object.entries(byTask).filter(([id]) => !ids.has(id)));
  return {
    ids: [...ids],
    skipped: unselected(skipped),
    effects: { ...unselected(relatives), ...effects },
    asOfMs: latestMs,
  };
}

/** Repeats while it makes progress, because deleting a task can release one that an earlier call skipped. */
export async function applyPreview(calls: BulkCalls, preview: Preview): Promise<BulkResult> {
  const { asOfMs } = preview;
  const changed = new Set<string>();
  const skipped: Record<string, SkipReason> = {};
  let rest = preview;
  for (let before = -1; changed.size > before;) {
    before = changed.size;
    for await (const page of pagesOf((request) => calls.change(request), rest.ids, asOfMs))
      for (const id of page.ids) changed.add(id);
    const unchanged = rest.ids.filter((id) => !changed.has(id));
    rest = await readPreview(calls, unchanged, asOfMs);
    Object.assign(skipped, rest.skipped);
  }
  for (const id of rest.ids) skipped[id] = rest.effects[id] === "held" ? "needed" : "ineligible";
  return { ids: [...changed], skipped };
}

async function* pagesOf<Body extends { readonly nextCursor: string | null }>(
  call: (request: PageRequest) => Promise<Body>,
  selected: readonly string[] | undefined,
  asOfMs: number | undefined,
): AsyncGenerator<Body> {
  for (let from = 0; from < (selected?.length ?? 1); from += SEARCH_LIMITS.ids) {
    const ids = selected?.slice(from, from + SEARCH_LIMITS.ids);
    let cursor: string | undefined;
    do {
      const page = await call({ ids, asOfMs, cursor });
      yield page;
      cursor = page.nextCursor || undefined;
    } while (cursor !== undefined);
  }
}

/** The effects on the tasks that were not selected. */
export function relativesOf({ effects }: Preview): Preview["effects"] {
  return Object.fromEntries(Object.entries(effects).filter(([, one]) => RELATIVES.includes(one)));
}

/** A line for each effect and each reason, such as "5 skipped: already rolling back". It names a few tasks. */
export function summaryLines({
  effects = {},
  skipped,
}: Partial<Preview> & Pick<Preview, "skipped">): string[] {
  return [
    ...countLines(effects, EFFECT_TEXTS, ""),
    ...countLines(skipped, SKIP_TEXTS, "skipped: "),
  ];
}

function countLines(
  byTask: object,
  texts: Readonly<Record<string, string>>,
  prefix: string,
): string[] {
  const entries = Object.entries(byTask) as [string, string][];
  return Array.from(new Set(entries.map(([, code]) => code)), (code) => {
    const ids = entries.flatMap(([id, one]) => (one === code ? [id] : []));
    const names = ids.length > MAX_NAMED_TASKS ? "" : ` (${ids.join(", ")})`;
    return `${ids.length.toLocaleString("en")} ${prefix}${texts[code] ?? code}${names}`;
  });
}
