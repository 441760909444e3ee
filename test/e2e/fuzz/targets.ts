// Lists all fuzz targets: the in-process ones first, then those that need a mesh.
import type { FuzzTarget } from "./target.js";
import { configFiles } from "./targets/config-files.js";
import { cronExpressions } from "./targets/cron-expressions.js";
import { dataFolders } from "./targets/data-folders.js";
import { grpcCalls } from "./targets/grpc-calls.js";
import { httpCalls } from "./targets/http-calls.js";
import { packedValues } from "./targets/packed-values.js";
import { raftMessages } from "./targets/raft-messages.js";
import { snapshotChunks } from "./targets/snapshot-chunks.js";
import { snapshotContents } from "./targets/snapshot-contents.js";
import { snapshotFiles } from "./targets/snapshot-files.js";

export const TARGETS: readonly FuzzTarget[] = [
  raftMessages,
  packedValues,
  cronExpressions,
  configFiles,
  dataFolders,
  snapshotFiles,
  snapshotChunks,
  snapshotContents,
  httpCalls,
  grpcCalls,
];
