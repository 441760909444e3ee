// Tests that peer and client messages that are small on the wire but large in memory are rejected, while the
// largest documented messages are accepted.
import { expect, test } from "vitest";
import { SnapshotFrame } from "../../../../src/gen/mesh/v1/snapshot.js";
import { SubmitTasksRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { Entry, EntryKind, ExchangeRequest } from "../../../../src/gen/raft/v1/raft.js";
import { SUBMISSION_LIMITS } from "../../../../src/contract/input/request-limits.js";
import { MeteredReader, TooManyRecords } from "../../../../src/contract/input/metered-reader.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";

/** The gRPC message size limit. */
const MAX_WIRE_BYTES = 64 * 1_048_576;

const ERROR_MESSAGE = "decoding it would use more than 256 MiB of memory";

/** Encodes a length-delimited field. */
function field(number: number, body: Uint8Array): Buffer {
  const tag = (number << 3) | 2;
  const header = [tag, body.length].flatMap((value) => {
    const bytes: number[] = [];
    for (; value > 127; value >>>= 7) bytes.push((value & 127) | 128);
    return [...bytes, value];
  });
  return Buffer.concat([Buffer.from(header), body]);
}

/** Decoding up to the limit takes seconds, so most cases get this share of the message size and of the memory. */
const SHARE = 1 / 64;
/** This many empty records use all of the memory. */
const MAX_RECORDS = 1_048_576;

/** Repeats a tiny field until the message is almost at its share of the size limit. */
function repeatField(number: number, text = "", share = SHARE): Buffer {
  const one = field(number, Buffer.from(text));
  return Buffer.alloc(one.length * Math.floor((share * MAX_WIRE_BYTES - 1_024) / one.length), one);
}

function readerWithShare(bytes: Buffer): MeteredReader {
  const reader = new MeteredReader(bytes);
  for (let count = 0; count < (1 - SHARE) * MAX_RECORDS; count += 1) {
    reader.__tsProtoDecodeDepth = 1;
    reader.__tsProtoDecodeDepth = 0;
  }
  return reader;
}

test("a message of tiny records at the size limit is rejected", () => {
  const reader = new MeteredReader(repeatField(2, "", 1));

  expect(() => ExchangeRequest.decode(reader)).toThrow(new TooManyRecords(ERROR_MESSAGE));
});

test.each([
  ["Raft messages", ExchangeRequest, () => repeatField(2)],
  ["append entries", ExchangeRequest, () => field(2, field(6, repeatField(3)))],
  ["members", ExchangeRequest, () => field(2, field(10, field(1, field(3, repeatField(1)))))],
  ["submissions", SubmitTasksRequest, () => repeatField(1)],
  ["task dependencies", SubmitTasksRequest, () => field(1, repeatField(32, "ab"))],
  ["snapshot table records", SnapshotFrame, () => field(2, repeatField(2))],
  ["snapshot tasks", SnapshotFrame, () => field(3, repeatField(1))],
])(
  "a message full of tiny %s is rejected with an error that states the limit",
  (_label, type, bytes) => {
    const reader = readerWithShare(bytes());

    expect(() => type.decode(reader)).toThrow(new TooManyRecords(ERROR_MESSAGE));
  },
);

// Both maximums together would exceed the size limit of a message.
test.each([
  [10_000, 100],
  [100, SUBMISSION_LIMITS.dependencies],
])("%i full submissions with %i dependencies each are read", (length, dependencies) => {
  const { labels, metadata } = SUBMISSION_LIMITS;
  const names = (count: number): string[] => Array.from({ length: count }, (_, at) => `n${at}`);
  const item = {
    ...submissionOf("process", "1", {}),
    after: names(dependencies),
    requires: names(labels),
    metadata: Object.fromEntries(names(metadata).map((name) => [name, name])),
  };
  const one = SubmitTasksRequest.encode({ ...EMPTY_REQUEST, items: [item] }).finish();
  const bytes = Buffer.alloc(length * one.length, one);

  expect(SubmitTasksRequest.decode(new MeteredReader(bytes)).items).toHaveLength(length);
});

test("the largest configurable append is read, even with entries as small as a task completion", () => {
  const data = Buffer.alloc(32);
  const length = 16_777_216 / data.length;
  const entry = field(3, Entry.encode({ term: 1, kind: EntryKind.COMMAND, data }).finish());
  const bytes = field(2, field(6, Buffer.alloc(length * entry.length, entry)));

  const [read] = ExchangeRequest.decode(new MeteredReader(bytes)).messages;
  expect(read?.kind?.value).toMatchObject({ entries: { length } });
});

const EMPTY_REQUEST = SubmitTasksRequest.decode(new Uint8Array());
