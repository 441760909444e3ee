// Fuzzes snapshot contents from a disk or a leader. A node must restore the whole snapshot, or reject it with a
// known error and stay unchanged.
import type { DescMessage } from "@bufbuild/protobuf";
import { loadProtoFiles } from "../../../../src/rpc/transport/proto-files.js";
import { VersionTooNew } from "../../../../src/queue/state/mesh-version.js";
import { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import {
  encodeFrame,
  readFrames,
  redisContent,
  SNAPSHOT_FORMAT,
  SnapshotUnreadable,
  STATE_LAYOUT,
  tableFrames,
} from "../../../../src/queue/state/snapshot-format.js";
import { emptyMembership, logIndex, term } from "../../../../src/raft/index.js";
import type { Prng } from "../../../simulation/raft/prng.js";
import { edgeCaseMessage } from "../edge-case-messages.js";
import { base64, edgeCaseNumber, corruptBytes } from "../edge-case-values.js";
import { type FuzzTarget, MishandledInput, type OpenTarget } from "../target.js";

const RECORDS = {
  version: "VersionRecord",
  assignments: "RunningRecord",
  schedules: "ScheduleState",
  drains: "DrainedNode",
  queues: "QueueRecord",
  types: "DeclaredType",
  operations: "OperationRecord",
  statistics: "NodeStatistics",
} as const;
const META = {
  ...{ index: logIndex(9), term: term(2), membership: emptyMembership },
  ...{ sizeBytes: 0, checksum: 0 },
};
const REJECTIONS = [SnapshotUnreadable, VersionTooNew];

interface Input {
  readonly bytes: string;
  /** The size of each piece in which the snapshot is read. */
  readonly pieceBytes: number;
}

export const snapshotContents: FuzzTarget = {
  name: "state",
  about: "snapshot contents from a disk or a leader",
  open: (): OpenTarget<Input> => {
    const types = new Map<string, DescMessage>();
    for (const one of loadProtoFiles()) if (one.kind === "message") types.set(one.name, one);
    return {
      generate: (prng) => {
        const encoded = Buffer.concat([...framesOf(prng, types)]);
        const bytes = prng.chance(0.4) ? corruptBytes(prng, encoded) : encoded;
        return { bytes: base64(bytes), pieceBytes: 1 + prng.below(4_096) };
      },
      attempt: async ({ bytes, pieceBytes }) => {
        const content = Buffer.from(bytes, "base64");
        const machine = new QueueMachine();
        await machine.restore(META, pieces(VALID_SNAPSHOT, VALID_SNAPSHOT.length));
        const before = imageOf(machine);
        const isRestored = await isAccepted(machine.restore(META, pieces(content, pieceBytes)));
        const after = imageOf(machine);
        if (!isRestored && after !== before)
          throw new MishandledInput("a rejected snapshot changed the state");
        await isAccepted(readAll(redisContent(readFrames(pieces(content, pieceBytes)))));
      },
    };
  },
};

function* framesOf(prng: Prng, types: ReadonlyMap<string, DescMessage>): Generator<Uint8Array> {
  const maybeEdgeCase = (usual: number): number =>
    prng.chance(0.05) ? uint32Of(edgeCaseNumber(prng)) : usual;
  yield headerOf(maybeEdgeCase(SNAPSHOT_FORMAT), maybeEdgeCase(STATE_LAYOUT));
  for (const [table, name] of Object.entries(RECORDS)) {
    const type = types.get(name);
    if (type === undefined) throw new Error(`no protobuf message is named ${name}`);
    const count = table === "version" ? prng.below(2) : prng.below(4);
    yield* tableFrames(
      table,
      Array.from({ length: count }, () => {
        const record = edgeCaseMessage(prng, type);
        return prng.chance(0.02) ? corruptBytes(prng, record) : record;
      }),
    );
  }
  if (prng.chance(0.95))
    yield encodeFrame({ $case: "end", value: { tasks: maybeEdgeCase(0), keys: 0 } });
}

function headerOf(format: number, stateLayout: number): Uint8Array {
  const indexes = { redisIndex: META.index, tableIndex: META.index, lastAtMs: 1 };
  return encodeFrame({ $case: "header", value: { format, stateLayout, ...indexes } });
}

const VALID_SNAPSHOT = Buffer.concat([
  headerOf(SNAPSHOT_FORMAT, STATE_LAYOUT),
  ...tableFrames("drains", [Buffer.from([0x0a, 0x02, 0x6e, 0x31])]),
  encodeFrame({ $case: "end", value: { tasks: 0, keys: 0 } }),
]);

function uint32Of(value: number): number {
  return Math.trunc(Math.abs(value)) % 2 ** 32;
}

async function* pieces(bytes: Buffer, pieceBytes: number): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += pieceBytes) {
    await Promise.resolve();
    yield bytes.subarray(at, at + pieceBytes);
  }
}

/** Serializes everything that a later snapshot would contain. */
function imageOf(machine: QueueMachine): string {
  const { frames, ...indexes } = machine.tableImage();
  const text = Buffer.concat([...frames]).toString("base64");
  return JSON.stringify([indexes, machine.appliedIndex, text]);
}

/** Returns false if the snapshot was rejected with an expected error. */
async function isAccepted(reading: Promise<void>): Promise<boolean> {
  try {
    await reading;
    return true;
  } catch (error) {
    if (REJECTIONS.some((known) => error instanceof known)) return false;
    throw error;
  }
}

async function readAll(generator: AsyncGenerator): Promise<void> {
  while ((await generator.next()).done !== true);
}
