// How fast each call must be.

export const SIZES = { small: 100, large: 50_000 } as const;
export type Size = keyof typeof SIZES;

/** The case of every interface that the others are compared with. */
export const SUBMISSION = "one submission";

/** A call is slow if it takes longer than this many submissions. */
const SLOW_SUBMISSIONS = 3;
const MAX_SLOW_RATIO = 12;
const MAX_BULK_RATIO = 5;
/** Two calls cost the same if neither takes longer than this multiple of the other. */
const SAME_COST = 1.25;

export const REQUIREMENTS_METHOD = `
  No call that takes longer than ${SLOW_SUBMISSIONS} submissions may be over ${MAX_SLOW_RATIO} times
  slower than on Redis. Some of BullMQ's calls have a stricter requirement, which the table shows. A
  call is "like" another if it takes at most ${SAME_COST} times as long.`;

export type Requirement =
  | { readonly kind: "ratio"; readonly max: number; readonly only?: Size }
  | { readonly kind: "entries"; readonly max: number }
  | { readonly kind: "like"; readonly other: string };

/** The medians of one case. A figure that does not apply is NaN. */
export interface Figures {
  readonly toRedis: number;
  readonly toSubmission: number;
  /** The ratio to the call that a requirement names. */
  readonly toOther: number;
  readonly entries: number;
}

const SLOW: Requirement = { kind: "ratio", max: MAX_SLOW_RATIO };
const BULK: Requirement = { kind: "ratio", max: MAX_BULK_RATIO, only: "large" };
const LIKE_ADD: Requirement = { kind: "like", other: "Queue.add" };

export const BULLMQ_REQUIREMENTS: Readonly<Record<string, Requirement>> = {
  "Queue.pause and resume": SLOW,
  "Queue.retryJobs": BULK,
  "Queue.promoteJobs": BULK,
  "Queue.clean": BULK,
  "Queue.drain": BULK,
  "Queue.obliterate": BULK,
  "new Worker, one job and close": SLOW,
  // BullMQ first calls `pause`, which has an entry of its own.
  "Queue.obliterate, empty": { kind: "entries", max: 2 },
  "Queue.getJobLogs": { kind: "like", other: "Queue.getJob" },
  "Job.updateData": LIKE_ADD,
  "Job.changePriority": LIKE_ADD,
  "Job.remove": LIKE_ADD,
  "Queue.remove": LIKE_ADD,
  "Queue.add, duplicate jobId": LIKE_ADD,
  "Queue.add, duplicate deduplication ID": LIKE_ADD,
  "Worker.run, 40 attempts with retries": { kind: "like", other: "Worker.run, 40 first attempts" },
};

export interface Verdict {
  readonly text: string;
  readonly isMet: boolean;
}

/** Checks a call's own requirement, and the one for all slow calls if it is missed. */
export function verdictsOf(
  figures: Figures,
  size: Size | undefined,
  own: Requirement | undefined,
): readonly Verdict[] {
  const applies = own !== undefined && (own.kind !== "ratio" || (own.only ?? size) === size);
  const verdicts = applies ? [verdictOf(own, figures)] : [];
  const slow = verdictOf(SLOW, figures);
  const isCovered = applies && own.kind === "ratio";
  if (!isCovered && figures.toSubmission > SLOW_SUBMISSIONS && !slow.isMet) verdicts.push(slow);
  return verdicts;
}

function verdictOf(requirement: Requirement, figures: Figures): Verdict {
  switch (requirement.kind) {
    case "ratio":
      return { text: `ratio ≤ ${requirement.max}`, isMet: !(figures.toRedis > requirement.max) };
    case "entries":
      return { text: `entries ≤ ${requirement.max}`, isMet: figures.entries <= requirement.max };
    case "like":
      return {
        text: `like ${requirement.other} (${figures.toOther.toFixed(2)})`,
        isMet: figures.toOther <= SAME_COST,
      };
  }
}
