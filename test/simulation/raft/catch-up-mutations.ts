// Deliberate bugs in how a candidate catches up from a voter that denied its vote.
import { type Mutation, mutation } from "./mutation.js";

export const CATCH_UP_MUTATIONS: readonly Mutation[] = [
  mutation(
    "catch-up.ts",
    "adopts a voter's entries that are not more up to date than its own log",
    "} else if (isMoreUpToDate(state, last)) {",
    "} else if (last.index > 0) {",
  ),
  mutation(
    "catch-up.ts",
    "requests votes before the adopted entries are on disk",
    "log.persisted < catchUp.through",
    "log.lastIndex < catchUp.through",
  ),
  mutation(
    "catch-up.ts",
    "commits the adopted entries",
    "  replaceFrom(state, newEntries);\n",
    "  replaceFrom(state, newEntries);\n  log.commitTo(last.index);\n",
  ),
  mutation(
    "catch-up.ts",
    "sends entries that follow an entry it does not have",
    "if (log.matches(prevIndex, prevTerm)) {",
    "if (prevIndex <= log.lastIndex) {",
  ),
  mutation(
    "catch-up.ts",
    "adopts entries whose preceding entry does not match its own",
    "if (message.prevLogIndex !== prevLogIndex || message.prevLogTerm !== prevLogTerm) return;",
    "if (message.prevLogIndex !== prevLogIndex) return;",
  ),
  mutation(
    "catch-up.ts",
    "drops acknowledged entries without advancing its term",
    "isTruncating ? asTerm(state.term + 1) : state.term",
    "isTruncating ? state.term : state.term",
  ),
  mutation(
    "catch-up.ts",
    "offers its log while it knows a leader",
    "    state.leader === undefined &&\n    !hasActiveLeader(state) &&\n",
    "    (state.leader === undefined || !hasActiveLeader(state) || state.leader !== state.id) &&\n",
  ),
  mutation(
    "catch-up.ts",
    "sends its log while it is installing a snapshot",
    " &&\n    state.receiving.installing === undefined\n",
    "\n",
  ),
  mutation(
    "catch-up.ts",
    "buffers a voter's entries without a limit",
    "} else if (catchUp.bufferedBytes < state.config.maxCatchUpBytes) {",
    "} else if (catchUp.bufferedBytes >= 0) {",
  ),
  mutation(
    "catch-up.ts",
    "abandons the catch-up if the first voter cannot help",
    "if (next === undefined) state.catchUp = undefined;",
    "if (next === undefined || rest.length >= 0) state.catchUp = undefined;",
  ),
  mutation(
    "catch-up.ts",
    "never searches further back for a matching entry",
    "catchUp.buffered.length > 0 || base >= catchUp.baseIndex",
    "base >= 0 || base >= catchUp.baseIndex",
  ),
  mutation(
    "election.ts",
    "never requests missing entries from a voter",
    "    handleLogOffer(state, message.from);\n",
    "",
  ),
  mutation(
    "roles.ts",
    "continues its catch-up after it learns of a leader",
    "  if (leader !== undefined) {\n    state.catchUp = undefined;\n",
    "  if (leader !== undefined) {\n",
  ),
  mutation(
    "step.ts",
    "abandons its leader for a candidate that requests its log",
    '    case "catch-up-request":\n      if (hasActiveLeader(state)) return false;\n',
    '    case "catch-up-request":\n',
  ),
];
