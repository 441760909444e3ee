// Fuzzes snapshot contents from a disk or a leader. A node must restore the whole snapshot, or reject it with a
// known error and stay unchanged.
import type { DescMessage } from "@bufbuild/protobuf";
import { loadProtoFiles } from "../../../src/rpc/transport/proto-files.js";
import { VersionTooNew } from "../../../src/queue/state/mesh-version.js";
import { QueueMachine } from "../../../src/queue/state/queue-machine.js";
import {
  encodeFrame,
  readFrames,
  redisContent,
  SNAPSHOT_FORMAT,
  SnapshotUnreadable,
  STATE_LAYOUT,
  tableFrames,
} from "../../../src/queue/state/snapshot-format.js";
import { emptyMembership, logIndex, term } from "../../../src/raft/index.js";
import type { Prng } from "../../simulation/prng.js";
import { oddMessage } from "../odd-messages.js";
import { base64, oddNumber, spoiledBytes } from "../odd-values.js";
import { type FuzzTarget, Nonsense, type OpenTarget } from "../target.js";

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
      make: (prng) => {
        const whole = Buffer.concat([...framesOf(prng, types)]);
        const bytes = prng.chance(0.4) ? spoiledBytes(prng, whole) : whole;
        return { bytes: base64(bytes), pieceBytes: 1 + prng.below(4_096) };
      },
      attempt: async ({ bytes, pieceBytes }) => {
        const content = Buffer.from(bytes, "base64");
        const machine = new QueueMachine();
        await machine.restore(META, pieces(SOUND, SOUND.length));
        const before = imageOf(machine);
        const isTaken = await taken(machine.restore(META, pieces(content, pieceBytes)));
        const after = imageOf(machine);
        if (!isTaken && after !== before) throw new Nonsense("a rejected snapshot changed the state");
        await taken(readAll(redisContent(readFrames(pieces(content, pieceBytes)))));
      },
    };
  },
};

function* framesOf(prng: Prng, types: ReadonlyMap<string, DescMessage>): Generator<Uint8Array> {
  const odd = (usual: number): number => (prng.chance(0.05) ? uint32Of(oddNumber(prng)) : usual);
  yield headerOf(odd(SNAPSHOT_FORMAT), odd(STATE_LAYOUT));
  for (const [table, name] of Object.entries(RECORDS)) {
    const type = types.get(name);
    if (type === undefined) throw new Error(`there is no message ${name}`);
    const count = table === "version" ? prng.below(2) : prng.below(4);
    yield* tableFrames(
      table,
      Array.from({ length: count }, () => {
        const record = oddMessage(prng, type);
        return prng.chance(0.02) ? spoiledBytes(prng, record) : record;
      }),
    );
  }
  if (prng.chance(0.95)) yield encodeFrame({ $case: "end", value: { tasks: odd(0), keys: 0 } });
}

function headerOf(format: number, stateLayout: number): Uint8Array {
  const indexes = { redisIndex: META.index, tableIndex: META.index, lastAtMs: 1 };
  return encodeFrame({ $case: "header", value: { format, stateLayout, ...indexes } });
}

const SOUND = Buffer.concat([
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
  const { frames, ...places } = machine.tableImage();
  const text = Buffer.concat([...frames]).toString("base64");
  return JSON.stringify([places, machine.appliedIndex, text]);
}

/** Returns false if the snapshot was rejected with an expected error. */
async function taken(reading: Promise<void>): Promise<boolean> {
  try {
    await reading;
    return true;
  } catch (error) {
    if (REJECTIONS.some((known) => error instanceof known)) return false;
    throw error;
  }
}

async function readAll(all: AsyncGenerator): Promise<void> {
  while ((await all.next()).done !== true);
}
