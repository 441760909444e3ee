// Checks gateway responses against each call's documented statuses, fields and error codes.
import { errorsOf, ERRORS } from "../../../../src/gateway/openapi/error-codes.js";
import { type DescribedCall, CALLS } from "../../../../src/gateway/openapi/document.js";
import { problem } from "../../../../src/gateway/openapi/responses.js";
import { isDeepStrictEqual } from "node:util";
import type { z } from "zod";

/** Keyed by names such as `GET /tasks/{id}`. */
export const describedCalls: ReadonlyMap<string, DescribedCall> = new Map(
  CALLS.map((call) => [`${call.method} ${call.path}`, call]),
);

export interface ObservedResponse {
  /** As `GET /` lists it. */
  readonly call: string;
  readonly status: number;
  readonly mediaType: string;
  readonly text: string;
}

/** Describes how a response differs from its documentation. Undefined if it matches. */
export function findMismatch({
  call,
  status,
  mediaType,
  text,
}: ObservedResponse): string | undefined {
  const described = describedCalls.get(call);
  if (described === undefined) return `${call} is not described: see src/gateway/routes`;
  if (mediaType === "application/problem+json") {
    const [method = ""] = call.split(" ");
    const body = JSON.parse(text) as { readonly code: string };
    const isKnown = errorsOf(method, described).some(
      (code) => code === body.code && ERRORS[code].status === status,
    );
    if (!isKnown) return `${call} does not document the error ${status} ${body.code}`;
    return findSchemaMismatch(problem, body, call);
  }
  const { statuses = { 200: "" }, response: responseSchema, text: textResponse } = described;
  if (!(status in statuses)) return `${call} does not document the status ${status}`;
  if (status === 204) return undefined;
  if (mediaType === "application/json" && responseSchema !== undefined) {
    return findSchemaMismatch(responseSchema, JSON.parse(text), call);
  }
  return textResponse?.mediaType === mediaType
    ? undefined
    : `${call} does not document the media type ${mediaType}`;
}

/** An undocumented field is also a mismatch. */
function findSchemaMismatch(schema: z.ZodType, value: unknown, call: string): string | undefined {
  const parsed = schema.safeParse(value);
  if (!parsed.success)
    return `the response of ${call} does not match its schema: ${parsed.error.message}`;
  if (isDeepStrictEqual(parsed.data, value)) return undefined;
  const described = JSON.stringify(parsed.data);
  return `the response of ${call} has undocumented fields: got ${JSON.stringify(value)}, expected ${described}`;
}
