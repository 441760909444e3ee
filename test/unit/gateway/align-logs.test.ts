// Log positions sampled at different times are shown as a state that Raft allows.
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { alignLogs, type LogSample } from "../../../src/gateway/overview/align-logs.js";

function sample(
  id: string,
  last: number,
  commit: number,
  overrides: Partial<LogSample> = {},
): LogSample {
  const log = { first: 1, last, durable: last, commit, applied: commit, snapshot: 0 };
  return { id, term: 2, silentForMs: null, log, ...overrides };
}

function align(
  samples: readonly LogSample[],
  matches: Record<string, number> = {},
  voters = 3,
): LogSample[] {
  const voterIds = samples.slice(0, voters).map(({ id }) => id);
  return alignLogs(samples, {
    term: 2,
    leaderId: "n1",
    voterIds,
    matchIndexes: new Map(Object.entries(matches)),
  }).nodes;
}

const commits = (nodes: readonly LogSample[]): number[] => nodes.map(({ log }) => log.commit);

test("samples of any age satisfy Raft's invariants and hide no lag", async () => {
  const node = fc.record({
    applied: fc.nat(60),
    unapplied: fc.nat(9),
    uncommitted: fc.nat(9),
    unsynced: fc.nat(9),
    match: fc.nat(80),
    term: fc.constantFrom(1, 2, 2),
    silentForMs: fc.constantFrom(null, null, 3_000),
  });
  const property = fc.property(
    fc.array(node, { minLength: 1, maxLength: 7 }),
    fc.nat(2),
    (generated, learners) => {
      const samples = generated.map(
        ({ applied, unapplied, uncommitted, unsynced, term, silentForMs }, at): LogSample => {
          const commit = applied + unapplied;
          const last = commit + uncommitted;
          const log = {
            first: 1,
            last,
            durable: Math.max(0, last - unsynced),
            commit,
            applied,
            snapshot: applied,
          };
          return { id: `n${at + 1}`, term, silentForMs, log };
        },
      );
      const voters = Math.max(1, samples.length - learners);
      const aligned = align(
        samples,
        Object.fromEntries(generated.map(({ match }, at) => [`n${at + 1}`, match])),
        voters,
      );
      const leader = aligned[0]?.term === 2 ? aligned[0].log : undefined;
      for (const [at, { log, term, silentForMs }] of aligned.entries()) {
        const copies = aligned.slice(0, voters).filter((voter) => voter.log.durable >= log.commit);
        expect(copies.length).toBeGreaterThan(voters / 2);
        const chain = [log.snapshot, log.applied, log.commit, log.last];
        expect(chain).toEqual(chain.toSorted((a, b) => a - b));
        expect(log.durable).toBeLessThanOrEqual(log.last);
        expect(log.commit).toBeLessThanOrEqual(leader?.commit ?? Infinity);
        expect(log.last).toBeLessThanOrEqual(leader && term === 2 ? leader.last : Infinity);
        if (silentForMs !== null) continue;
        for (const index of ["last", "durable", "commit", "applied"] as const) {
          expect(log[index]).toBeLessThanOrEqual(samples[at]?.log[index] ?? -1);
        }
      }
    },
  );
  await fc.assert(property, { seed: 1, numRuns: 2_000 });
});

test("the commit index is held back only as far as the majority's disks", () => {
  const aligned = align([sample("n1", 358, 358), sample("n2", 344, 343), sample("n3", 355, 354)]);
  expect(commits(aligned)).toEqual([355, 343, 354]);
});

test.for([
  ["lagging follower", sample("n3", 10, 9)],
  ["stopped follower", sample("n3", 10, 9, { silentForMs: 3_000 })],
  ["deposed leader with a longer log", sample("n3", 90, 9, { term: 1 })],
] as const)("a %s is shown unchanged", ([, third]) => {
  const samples = [sample("n1", 70, 68), sample("n2", 69, 68), third];
  expect(align(samples, { n2: 68, n3: 10 })).toEqual(samples);
});

test("a node that only the gateway cannot reach does not freeze the others", () => {
  const silent = { silentForMs: 3_000 };
  const lagging = sample("n3", 5, 5);
  expect(
    commits(align([sample("n1", 70, 68), sample("n2", 9, 9, silent), lagging], { n2: 68 })),
  ).toEqual([68, 9, 5]);
  expect(commits(align([sample("n1", 9, 9, silent), sample("n2", 70, 68), lagging]))).toEqual([
    68, 68, 5,
  ]);
});
