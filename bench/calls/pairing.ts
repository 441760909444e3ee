// Times one case in rounds, next to everything that it is compared with.
import { SUBMISSION } from "./requirements.js";
import type { Side } from "./side.js";

/** The target length of a round, including its preparation. */
const ROUND_MS = 60;
const MAX_CALLS = 10;
/** No further round starts after this time. */
const CASE_MS = 500;

export interface Pair {
  readonly mesh: Side;
  readonly redis: Side | undefined;
  readonly commitIndex: () => Promise<number>;
}

/** Durations in milliseconds, or NaN if there is nothing to time. */
export interface Round {
  readonly meshMs: number;
  readonly redisMs: number;
  readonly submissionMs: number;
  readonly otherMs: number;
  /** Log entries per call. */
  readonly entries: number;
}

/**
 * The first round warms the call up and shows how many fit into a round. It counts only if it is the only one.
 * @param other a case to compare with on the mesh
 */
export async function timeInRounds(
  pair: Pair,
  name: string,
  other: string | undefined,
  maxRounds: number,
): Promise<readonly Round[]> {
  const startedMs = performance.now();
  const elapsedMs = () => performance.now() - startedMs;
  const first = await timeRound(pair, { name, other, calls: 1, isReversed: false });
  const calls = Math.min(MAX_CALLS, Math.ceil(ROUND_MS / elapsedMs()));
  const rounds: Round[] = [];
  while (rounds.length < maxRounds && elapsedMs() < CASE_MS)
    rounds.push(await timeRound(pair, { name, other, calls, isReversed: rounds.length % 2 === 0 }));
  return rounds.length > 0 ? rounds : [first];
}

interface RoundPlan {
  readonly name: string;
  readonly other: string | undefined;
  readonly calls: number;
  readonly isReversed: boolean;
}

async function timeRound({ mesh, redis, commitIndex }: Pair, plan: RoundPlan): Promise<Round> {
  const { name, other, calls } = plan;
  const round = { meshMs: NaN, redisMs: NaN, submissionMs: NaN, otherMs: NaN, entries: NaN };
  const countEntries = async (timed: () => Promise<void>): Promise<void> => {
    const before = await commitIndex();
    await timed();
    round.entries = ((await commitIndex()) - before) / calls;
  };
  const turns = [
    ["submissionMs", () => mesh.time(SUBMISSION, calls)],
    ["otherMs", () => (other === undefined ? undefined : mesh.time(other, calls))],
    ["meshMs", () => mesh.time(name, calls, countEntries)],
    ["redisMs", () => redis?.time(name, calls)],
  ] as const;
  for (const [figure, time] of plan.isReversed ? turns.toReversed() : turns)
    round[figure] = (await time()) ?? NaN;
  return round;
}
