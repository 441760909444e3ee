// For calls that take nothing: what is given all the same is refused by its name, as a mistyped field
// is elsewhere, and not passed over.
import type { FastifyRequest } from "fastify";
import { z } from "zod";
import { HttpProblem } from "./problem.js";
import { validated } from "./validated.js";

const nothing = z.strictObject({});

/** Of a call without a query string. @throws HttpProblem 422 */
export function takesNoQuery(request: FastifyRequest, _reply: unknown, done: () => void): void {
  // Of nearly all: not worth a schema.
  const isEmpty = Object.keys(request.query ?? {}).length === 0;
  if (!isEmpty) validated(nothing, request.query);
  done();
}

/** `takesNoQuery` for submissions, on which callers often try `wait`. @throws HttpProblem 422 */
export function rejectSubmissionQuery(
  request: FastifyRequest,
  reply: unknown,
  done: () => void,
): void {
  if (Object.hasOwn(request.query ?? {}, "wait")) {
    const detail =
      "wait: nothing was submitted; submit without it, then call GET /tasks/{id}?wait=10s";
    throw new HttpProblem(422, "invalid_field", detail, { field: "wait" });
  }
  takesNoQuery(request, reply, done);
}

/** Of a call with neither a query string nor a body. @throws HttpProblem 422 */
export function takesNothing(request: FastifyRequest, reply: unknown, done: () => void): void {
  validated(nothing, request.body ?? {});
  takesNoQuery(request, reply, done);
}
