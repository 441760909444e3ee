/**
 * Reads `signal.aborted` through a call. TypeScript would otherwise keep its narrowed type across an await or a
 * yield, although it can change.
 */
export function isAborted(signal: AbortSignal): boolean {
  return signal.aborted;
}
