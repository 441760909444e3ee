// The limits of transactions and queries. See docs/reference/transactions.md and transaction.proto.

export const TRANSACTION_LIMITS = {
  /** Per call, counting every branch. */
  submissions: 10_000,
  /** Conditions and changes per call. */
  items: 200_000,
  /**
   * Per call, as the text of its data, results, keys, values and notices. It holds two values of the largest size, and
   * still fits in one message between nodes after encryption.
   */
  bytes: 40 * 1_048_576,
  /** Calls of one session that may be in flight. */
  callsInFlight: 16,
  /** In `TransactRequest.callIds`. */
  callIds: 64,
  /** How long a call can be sent again. As in transaction-commands.lua. */
  resendMs: 900_000,
  branchDepth: 8,
  externalIdLength: 4_096,
  keyLength: 8_192,
  /** Each of an error's name, message and stack. */
  errorLength: 65_536,
  rank: 9_999_999,
  trimmedTasks: 10_000,
  /** Queries per call, and tasks or variables per query or `EachChange`. */
  queries: 1_000,
} as const;

/** The length of each ID in `TransactRequest.callIds`. */
export const CALL_ID_LENGTH = 16;

/** The length of the part of a numbered ID that the caller chooses. */
export const NUMBERED_PREFIX_LENGTH = 16;
