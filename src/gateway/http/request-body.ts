// The body of a request as text: JSON comes in UTF-8 and as it is; what does not is refused and not
// guessed at, so that no task holds other data than was sent.
import { isUtf8 } from "node:buffer";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { MAX_JSON_DEPTH, readJson } from "../../contract/input/json-text.js";
import { HttpProblem } from "./problem.js";

const UTF8 = new TextDecoder();

/**
 * Takes bodies of these media types.
 * @param bodyLimit bytes; default: that of the server
 * @param parse what it throws is the answer
 */
export function takeBodies(
  app: FastifyInstance,
  mediaTypes: string[],
  parse: (text: string) => unknown,
  bodyLimit?: number,
): void {
  const options = { parseAs: "buffer" as const, ...(bodyLimit === undefined ? {} : { bodyLimit }) };
  app.addContentTypeParser<Buffer>(mediaTypes, options, (request, body, done) => {
    try {
      done(null, parse(bodyText(request, body)));
    } catch (error) {
      done(error instanceof Error ? error : new Error(String(error)));
    }
  });
}

/** Of a call that takes one. @param form what the body must be @throws HttpProblem 400 */
export function requireBody(body: unknown, form: "a JSON object" | "a JSON array"): void {
  if (body !== undefined) return;
  throw new HttpProblem(400, "malformed_json", `the body is empty; it must be ${form}`);
}

/** @throws HttpProblem 415 for another encoding, 400 for bytes that are no UTF-8 */
function bodyText(request: FastifyRequest, body: Buffer): string {
  const encoding = request.headers["content-encoding"];
  if (encoding !== undefined && encoding.toLowerCase() !== "identity") {
    const detail = `Content-Encoding ${encoding} is not supported: send the body uncompressed`;
    throw new HttpProblem(415, "unsupported_media_type", detail);
  }
  const charset = /;\s*charset="?([^;"\s]+)/i.exec(request.headers["content-type"] ?? "")?.[1];
  if (charset !== undefined && !/^(utf-?8|us-ascii)$/i.test(charset)) {
    const detail = `charset ${charset} is not supported: send JSON in UTF-8`;
    throw new HttpProblem(415, "unsupported_media_type", detail);
  }
  if (!isUtf8(body)) {
    throw new HttpProblem(400, "malformed_json", "the body is not valid UTF-8: send JSON in UTF-8");
  }
  // TextDecoder drops the byte order mark that Windows tools write.
  return UTF8.decode(body);
}

// Reads a JSON body by the rule of src/contract/input, and answers what breaks it.

/** Levels that a body has around the data of a task: a batch, its item, the task of a schedule. */
const LEVELS_AROUND_DATA = 4;

/**
 * The value of a JSON text. Throws HttpProblem 400 "malformed_json".
 * @param index the position of the text in the body, if the body is an array
 */
export function parseJson(text: string, index?: number): unknown {
  const outer = index === undefined ? [] : [index];
  const reading = readJson(text, MAX_JSON_DEPTH + LEVELS_AROUND_DATA - outer.length);
  if (reading.kind === "value") return reading.value;
  const { path, problem, isSyntax } = reading.fault;
  const where = [...outer, ...path].join(".") || "the body";
  const item = index === undefined ? "" : `item ${index}: `;
  const detail = isSyntax ? `the body is not JSON: ${item}${problem}` : `${where} ${problem}`;
  throw new HttpProblem(400, "malformed_json", detail);
}
