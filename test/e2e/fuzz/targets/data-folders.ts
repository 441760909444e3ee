// Fuzzes the files of a data directory. It must be rejected with a known error or contain a prefix of the
// written log.
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  emptyMembership,
  LogCorrupt,
  logIndex,
  nodeId,
  openRaftStorage,
  type RaftStorage,
  StateLost,
  StorageFailure,
  term,
} from "../../../../src/raft/index.js";
import { base64, corruptBytes } from "../edge-case-values.js";
import { type FuzzTarget, MishandledInput, type OpenTarget } from "../target.js";

const ENTRIES = 40;
const REJECTIONS = [LogCorrupt, StateLost, StorageFailure];

interface Input {
  readonly file: string;
  readonly bytes: string;
}

export const dataFolders: FuzzTarget = {
  name: "disk",
  about: "the files of a data directory",
  open: async (): Promise<OpenTarget<Input>> => {
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-fuzz-"));
    const [intactDir, corruptDir] = [path.join(folder, "sound"), path.join(folder, "spoilt")];
    const written = await writeLog(intactDir);
    const files = readdirSync(intactDir).filter((name) => !name.startsWith("lock"));
    return {
      generate: (prng) => {
        const file = prng.pick(files) ?? "";
        return {
          file,
          bytes: base64(corruptBytes(prng, readFileSync(path.join(intactDir, file)))),
        };
      },
      attempt: async ({ file, bytes }) => {
        rmSync(corruptDir, { recursive: true, force: true });
        cpSync(intactDir, corruptDir, { recursive: true });
        writeFileSync(path.join(corruptDir, file), Buffer.from(bytes, "base64"));
        const recovered = await readLog(corruptDir);
        if (recovered !== undefined && !written.join().startsWith(recovered.join())) {
          throw new MishandledInput(
            `the ${recovered.length} recovered entries are not a prefix of the written log`,
          );
        }
      },
      close: () => {
        rmSync(folder, { recursive: true, force: true });
        return Promise.resolve();
      },
    };
  },
};

async function writeLog(dir: string): Promise<readonly string[]> {
  const storage = await openRaftStorage({ dir });
  const voters = [{ id: nodeId("a"), address: "a:1" }];
  await storage.initialise({ serverId: "a", meshId: "mesh" }, { ...emptyMembership, voters });
  for (let at = 1; at <= ENTRIES; at += 1) {
    const data = Buffer.from(`entry ${at} `.repeat(at));
    const entry = { index: logIndex(at), term: term(1), kind: "command", data } as const;
    const hardState = { term: term(1), vote: nodeId("a"), commit: logIndex(at - 1) };
    await storage.write([
      { sequence: at, hardState, entries: [entry], snapshotChunk: undefined, messagesAfter: [] },
    ]);
  }
  const texts = contents(storage);
  await storage.close();
  return texts;
}

async function readLog(dir: string): Promise<readonly string[] | undefined> {
  let storage: RaftStorage;
  try {
    storage = await openRaftStorage({ dir });
  } catch (error) {
    if (REJECTIONS.some((known) => error instanceof known)) return undefined;
    throw error;
  }
  try {
    return storage.identity === undefined ? [] : contents(storage);
  } finally {
    await storage.close();
  }
}

function contents(storage: RaftStorage): readonly string[] {
  const texts: string[] = [];
  for (let at = storage.firstIndex(); at <= storage.lastIndex();) {
    const entries = storage.entries(at, logIndex(storage.lastIndex() + 1), 1_000_000);
    texts.push(...entries.map(({ data }) => Buffer.from(data).toString()));
    at = logIndex(at + entries.length);
  }
  return texts;
}
