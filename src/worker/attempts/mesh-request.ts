// What a running handler asks of the mesh, and what it is told: plain data, as it may cross threads and processes.
import type { AwaitedResult } from "./handler.js";

export type MeshRequest = ChildRequest | ResultsRequest;

export interface ChildRequest {
  readonly kind: "submit";
  readonly type: string;
  readonly dataJson: string;
  /** `ChildOptions` without `key`; dates are text. */
  readonly optionsJson: string;
  /** Tells the task from others of its type that the handler submits, in every attempt alike. */
  readonly child: string;
}

/** Of the tasks that the handler's task has waited for. */
export interface ResultsRequest {
  readonly kind: "results";
}

export interface StoredResult extends Omit<AwaitedResult, "result"> {
  /** JSON text; empty: none. */
  readonly resultJson: string;
}

/** Each request has one. */
export type MeshAnswer =
  | {
      readonly kind: "submitted";
      readonly id: string;
    }
  | { readonly kind: "results"; readonly results: readonly StoredResult[] }
  | {
      readonly kind: "refused";
      /** As over HTTP: docs/reference/http-api.md. */
      readonly code: string;
      readonly message: string;
      /** Empty: none is at fault. */
      readonly field: string;
      /** 0: not known. */
      readonly retryAfterMs: number;
    };

/** Whoever asked is to stop: nothing is done for it any more. */
export const NOT_ASKED_ANY_MORE: MeshAnswer = {
  kind: "refused",
  code: "superseded",
  message: "the attempt is over",
  field: "",
  retryAfterMs: 0,
};
