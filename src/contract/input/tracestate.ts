// Limits a W3C tracestate value before it is stored with a task.

const MAX_LENGTH = 512;
const MAX_ENTRIES = 32;
const ENTRY = /^[a-z\d][a-z\d_*/@-]{0,255}=[\x20-\x3c\x3e-\x7e]{1,256}$/;

/** Keeps the valid entries that fit, in order. Bad trace context never fails a submission. */
export function limitTracestate(text: string | undefined): string | undefined {
  if (text === undefined) return undefined;
  let result: string | undefined;
  for (const part of text.split(",", MAX_ENTRIES)) {
    const entry = part.trim();
    const extended = result === undefined ? entry : `${result},${entry}`;
    if (extended.length <= MAX_LENGTH && ENTRY.test(entry)) result = extended;
  }
  return result;
}
