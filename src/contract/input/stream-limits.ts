// The limits of a task's live output.

export const STREAM_LIMITS = {
  /** The JSON text of one chunk. */
  chunkBytes: 65_536,
  /** A stream keeps its newest items up to this size. */
  storedBytes: 8_388_608,
  /** How many levels of descendants a stream includes. */
  depth: 16,
  /** Also the limit for the attempts of one call. */
  chunksPerCall: 1_000,
  bytesPerCall: 1_048_576,
  streamsPerRead: 100,
  readersPerGateway: 10_000,
  waitMs: 30_000,
} as const;
