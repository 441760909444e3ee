// Saves the last ten minutes to a file, and loads such a file in another dashboard.
import type { Frame, OverviewEvent } from "../../contract/resources/overview.js";
import type { History, Recording } from "./history.js";
import { tryParse } from "../../contract/jobs.js";

const KIND = "taskmesh recording";
const VERSION = 1;
const MAX_BYTES = 100_000_000;

/** Downloads the history as a file. */
export function saveRecording(history: History): void {
  const happenings = history.events;
  const content = JSON.stringify({
    kind: KIND,
    version: VERSION,
    frames: history.frames(),
    happenings,
  });
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([content], { type: "application/json" }));
  const timestamp = new Date(history.newest?.atMs ?? 0)
    .toISOString()
    .slice(0, 19)
    .replaceAll(":", "-");
  link.download = `taskmesh-${timestamp}.json`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10_000);
}

/**
 * Reads a file created by `saveRecording`.
 * @throws Error with a user-facing message for any other file
 */
export async function readRecording(file: File): Promise<Recording> {
  if (file.size > MAX_BYTES) throw new Error(`${file.name} is too large to be a recording.`);
  const content = tryParse(await file.text());
  if (!isRecord(content) || content["kind"] !== KIND)
    throw new Error(`${file.name} is not a taskmesh recording.`);
  if (content["version"] !== VERSION) {
    throw new Error(`${file.name} was saved by a different dashboard version.`);
  }
  const { frames, happenings } = content;
  if (!isListOf(frames, isFrame) || !isListOf(happenings, isEvent)) {
    throw new Error(`${file.name} is corrupt.`);
  }
  return { frames, happenings };
}

const isRecord = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null;

function isListOf<T>(value: unknown, isItem: (item: unknown) => item is T): value is readonly T[] {
  return Array.isArray(value) && value.every(isItem);
}

// Checks only what rendering needs in order not to throw.
function isFrame(value: unknown): value is Frame {
  if (!isRecord(value) || typeof value["atMs"] !== "number") return false;
  const { nodes, links, health, redis, rates, chaos } = value;
  const hasValidNodes = isListOf(nodes, isRecord) && nodes.every(({ log }) => isRecord(log));
  return (
    hasValidNodes && isListOf(links, isRecord) && [health, redis, rates, chaos].every(isRecord)
  );
}

function isEvent(value: unknown): value is OverviewEvent {
  return isRecord(value) && typeof value["atMs"] === "number" && isRecord(value["facts"]);
}
