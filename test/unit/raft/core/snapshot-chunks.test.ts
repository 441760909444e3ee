// Tests that chunks from two leaders' snapshots of the same index are never combined.
import { expect, it } from "vitest";
import { logIndex, term } from "../../../../src/raft/core/index.js";
import { A, B, C, start, processAll } from "../../../support/raft-lone-server.js";
import { membershipOf } from "../../../support/raft-scenario-cluster.js";
import type { Message } from "../../../../src/raft/core/index.js";

const meta = {
  index: logIndex(10),
  term: term(1),
  membership: membershipOf([A, B, C]),
  sizeBytes: 8,
  checksum: 1,
};

it("restarts the transfer if the next leader's snapshot differs", () => {
  const server = start([1], 1);
  const halfChunk = {
    kind: "snapshot-chunk",
    to: A,
    data: new Uint8Array(4),
    done: false,
  } as const;
  const first: Message = { ...halfChunk, from: B, term: term(1), meta, offset: 0 };
  server.core.step(first);
  processAll(server);

  const otherMeta = { ...meta, checksum: 2 };
  server.core.step({
    ...halfChunk,
    from: C,
    term: term(2),
    meta: otherMeta,
    offset: 4,
    done: true,
  });

  expect(processAll(server)).toMatchObject([
    { kind: "snapshot-response", to: C, result: { kind: "progress", nextOffset: 0 } },
  ]);
});

it("keeps a log that contains the snapshot's last entry, including later entries", () => {
  const server = start([1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1], 1);
  const fullChunk = { kind: "snapshot-chunk", to: A, data: new Uint8Array(8), done: true } as const;

  server.core.step({ ...fullChunk, from: B, term: term(1), meta, offset: 0 });

  expect(processAll(server)).toMatchObject([
    { kind: "snapshot-response", to: B, result: { kind: "installed", matchIndex: 10 } },
  ]);
  expect(server.core.status()).toMatchObject({ commit: 10, lastIndex: 12 });
});
