// The result of checking an exercise.
import type { Property } from "./properties.js";

export interface Failure {
  readonly kind: "failed";
  readonly property: Property;
  readonly detail: string;
  readonly trace: readonly string[];
}

export type Verdict =
  { readonly kind: "passed"; readonly runs: number; readonly calls: number } | Failure;

export function failure(
  property: Property,
  detail: string,
  trace: readonly string[] = [],
): Failure {
  return { kind: "failed", property, detail, trace };
}
