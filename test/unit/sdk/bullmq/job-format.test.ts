// Tests that long data stays readable for clients that know nothing of its length.
import { expect, test } from "vitest";
import { editedJob, jobOf, withJobData } from "../../../../src/contract/jobs.js";
import { decodeEnvelope, encodeEnvelope } from "../../../../src/sdk/bullmq/job-format.js";

const DATA = { rows: Array.from({ length: 200 }, (_, id) => ({ id })) };
const JSON_DATA = JSON.stringify(DATA);
const ENVELOPE = { v: 2, name: "job", opts: { attempts: 2 }, timestamp: 1 } as const;
const STORED = encodeEnvelope(ENVELOPE, JSON_DATA);
const TASK = { id: "1", type: "bullmq:q", requires: [], data: STORED, maxAttempts: 1 };

test("an envelope with long data is plain JSON, and decodes to its parts", () => {
  expect(JSON.parse(STORED)).toEqual({ ...ENVELOPE, dataLength: JSON_DATA.length, data: DATA });
  expect(decodeEnvelope(STORED, 0)).toEqual({ envelope: ENVELOPE, data: JSON_DATA });
  expect(jobOf(TASK)).toMatchObject({ name: "job", data: JSON_DATA });
});

test.each([
  ["no length", { ...ENVELOPE, data: DATA }],
  ["an outdated length", { ...ENVELOPE, dataLength: 7, data: DATA }],
  ["a field after its data", { dataLength: JSON_DATA.length, data: DATA, ...ENVELOPE }],
  ["its data as a string", { ...ENVELOPE, dataLength: JSON_DATA.length, json: JSON_DATA }],
])("an envelope with %s decodes too", (_, stored) => {
  expect(decodeEnvelope(JSON.stringify(stored), 0)).toEqual({
    envelope: ENVELOPE,
    data: JSON_DATA,
  });
});

test("a length inside the data is not taken for that of the envelope", () => {
  const data = '{"a":1,"dataLength":2,"data":5}';
  expect(decodeEnvelope(encodeEnvelope(ENVELOPE, data), 0).data).toBe(data);
});

test("an edit drops the length", () => {
  for (const edited of [withJobData(TASK, "1"), editedJob(TASK, '{"opts":{},"data":1}')])
    expect(JSON.parse(edited)).not.toHaveProperty("dataLength");
});
