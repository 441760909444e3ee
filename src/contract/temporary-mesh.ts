// The lines of JSON that the SDKs' test helpers exchange with `taskmesh up --temporary`.

/** Every node votes, and a mesh has at most seven voters. */
export const MAX_TEMPORARY_NODES = 7;

/** A node is named by its address or its ID. */
export type FaultCommand =
  | { readonly action: "leader" | "heal" | "kill-redis" | "restart-redis" }
  | { readonly action: "kill" | "restart"; readonly node: string }
  | { readonly action: "partition"; readonly groups: readonly (string | readonly string[])[] };

export type FaultRequest = FaultCommand & { readonly id: number };

export interface FaultResponse {
  /** The ID of the request. */
  readonly reply: number;
  /** The address, for "leader". */
  readonly result?: string | undefined;
  readonly error?: string;
  /** Set if the request was invalid, and so changed nothing. */
  readonly field?: string | undefined;
}
