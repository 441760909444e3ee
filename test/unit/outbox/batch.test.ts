// Tests a batch against a fake mesh that fails individual items, which a real mesh does too rarely to test.
import * as fc from "fast-check";
import { expect, test } from "vitest";
import { SubmitTaskResponse } from "../../../src/gen/mesh/v1/task_service.js";
import { MeshRejection, unavailable } from "../../../src/rpc/calls/mesh-rejection.js";
import { createTaskIdGenerator } from "../../../src/rpc/transport/task-ids.js";
import { Batch, type RelayMesh } from "../../../src/sdk/outbox/batch.js";
import { submissionOfRow } from "../../../src/sdk/outbox/row-submission.js";
import type { Row } from "../../../src/sdk/outbox/table.js";

const newId = createTaskIdGenerator();
const NO_BLOCKERS = { blockers: () => Promise.resolve([]) };
const ACCEPTED = {
  $case: "submitted",
  value: SubmitTaskResponse.decode(new Uint8Array()),
} as const;

function rowsOf(keys: readonly string[], column: "keyLine" | "debounceLine" = "keyLine"): Row[] {
  return keys.map((key, seq) => ({
    ...{ seq: String(seq), id: newId(), type: "entry", data: String(seq), options: "{}" },
    ...{ bytes: 1, ageMs: 0, keyLine: null, debounceLine: null, [column]: key },
  }));
}

function rejection(code: string, httpStatus: number): MeshRejection {
  const problem = { code, httpStatus, message: "no", field: "", retryAfterMs: 0, logTimeMs: 0 };
  return new MeshRejection(problem);
}

/** Creates a fake mesh. `calls` records the rows that each call accepted. */
function meshWith(failureOf: () => Error | undefined, queueError = rejection("forbidden", 403)) {
  const calls: number[][] = [];
  const mesh: RelayMesh = {
    submitAll(items) {
      const errors = items.map(failureOf);
      calls.push(items.filter((_, at) => !errors[at]).map(({ data }) => Number(data)));
      return Promise.resolve(
        errors.map((error) => (error ? { $case: "failed", error } : ACCEPTED)),
      );
    },
    call: () => Promise.reject(queueError),
    get: () => Promise.reject(rejection("not_found", 404)),
  };
  return { mesh, calls };
}

test.for(["keyLine", "debounceLine"] as const)(
  "rows that share a %s keep their order, whichever items fail temporarily",
  async (column) => {
    const failures = [
      undefined,
      unavailable("redis_unavailable", ""),
      rejection("unknown_type", 422),
    ];
    const keysAndFailures = [
      fc.array(fc.constantFrom("a", "b", "c"), { maxLength: 20 }),
      fc.array(fc.constantFrom(...failures), { maxLength: 30 }),
    ] as const;
    await fc.assert(
      fc.property(...keysAndFailures, async (keys, script) => {
        const remaining = [...script];
        const { mesh, calls } = meshWith(() => remaining.shift());
        for (let rows = rowsOf(keys, column); rows.length > 0;) {
          const batch = new Batch(mesh, rows);
          await batch.submit(NO_BLOCKERS);
          rows = rows.filter((row) => batch.verdicts.get(row)?.status !== "relayed");
        }
        for (const key of ["a", "b", "c"]) {
          const hasKey = (seq: number): boolean => keys[seq] === key;
          expect(calls.flat().filter(hasKey)).toEqual([...keys.keys()].filter(hasKey));
        }
      }),
    );
  },
);

test("rows that share a key in an unordered queue are sent in one call", async () => {
  const { mesh, calls } = meshWith(() => undefined, rejection("not_found", 404));

  await new Batch(mesh, rowsOf(["a", "a", "a"])).submit(NO_BLOCKERS);

  expect(calls).toEqual([[0, 1, 2]]);
});

test.for([
  ["invalid_field", 422, "rejected"],
  ["body_too_large", 413, "rejected"],
  ["gone", 410, "relayed"],
  ["unknown_type", 422, "waiting"],
  ["forbidden", 403, "waiting"],
  ["not_upgraded", 503, "waiting"],
  ["internal", 500, "waiting"],
  ["unauthenticated", 401, "unchanged"],
  ["rate_limited", 429, "unchanged"],
  ["outcome_unknown", 503, "unchanged"],
] as const)("after %s (%i), a row is %s", async ([code, httpStatus, status]) => {
  const batch = new Batch(meshWith(() => rejection(code, httpStatus)).mesh, rowsOf(["a"]));

  await batch.submit(NO_BLOCKERS);

  expect([...batch.verdicts.values()][0]?.status ?? "unchanged").toBe(status);
  expect(batch.failure !== undefined).toBe(status === "unchanged");
});

test.for<[object, object]>([
  [
    { delayMs: 7_000, deadlineMs: 9_000 },
    { delayMs: 2_000, deadlineMs: 4_000 },
  ],
  [
    { delayMs: 1_000, deadlineMs: 5_001 },
    { delayMs: 0, deadlineMs: 1 },
  ],
  [{ deadlineMs: 0 }, { deadlineMs: 0 }],
  [
    { debounce: { key: "a", delayMs: 6_000, maxDelayMs: 8_000 } },
    { debounce: { delayMs: 1_000, maxDelayMs: 3_000 } },
  ],
  [{ metadata: { "celery.expires_in": "2.5" } }, { metadata: { "celery.expires_in": "-2.500" } }],
  [{ tracestate: "a=1" }, { tracestate: "a=1", acceptsUnknownType: undefined }],
  [{ tracestate: "a=1,taskmesh=declared" }, { tracestate: "a=1", acceptsUnknownType: true }],
  [{ tracestate: "taskmesh=declared" }, { tracestate: undefined, acceptsUnknownType: true }],
])("after five seconds in the table, %j is submitted as %j", ([options, expected]) => {
  const rows = rowsOf(["a"]).map((row) => ({
    ...row,
    options: JSON.stringify(options),
    ageMs: 5_000,
  }));

  expect(rows.map((row) => submissionOfRow(row, true))).toMatchObject([expected]);
});
