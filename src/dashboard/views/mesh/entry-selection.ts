// The selected log entry, kept in the URL as `log=n1&entry=7@2`. An index alone is not enough, because a new
// leader can overwrite it.
import type { FrameNode } from "../../../contract/resources/overview.js";
import { currentRoute, setParams } from "../../state/route.js";

export interface EntryRef {
  readonly nodeId: string;
  readonly index: number;
  /** Undefined if the node has not reported it. */
  readonly term: number | undefined;
}

export function entryOf({ id, logTerms }: FrameNode, index: number): EntryRef {
  const run = logTerms?.find(({ first, last }) => first <= index && index <= last);
  return { nodeId: id, index, term: run?.term };
}

/** The entry of the node's log that is closest to `index`. */
export function nearestEntry(node: FrameNode, index: number): EntryRef {
  return entryOf(node, Math.max(1, Math.min(node.log.last, Math.max(node.log.first, index))));
}

export function entryName({ index, term }: Omit<EntryRef, "nodeId">): string {
  return term === undefined ? String(index) : `${index}@${term}`;
}

export function selectedEntry(): EntryRef | undefined {
  const { log: nodeId, entry = "" } = currentRoute().params;
  const [, index, term] = /^([1-9]\d{0,14})(?:@(\d{1,15}))?$/.exec(entry) ?? [];
  if (nodeId === undefined || index === undefined) return undefined;
  return { nodeId, index: Number(index), term: term === undefined ? undefined : Number(term) };
}

export function selectEntry(entry: EntryRef | null): void {
  setParams({ log: entry && entry.nodeId, entry: entry && entryName(entry) });
}
