// Helpers that let a fake node respond to, reject or ignore a unary call.
import { Metadata, type ServerDuplexStream, type ServiceError, status } from "@grpc/grpc-js";
import { PROBLEM_METADATA_KEY } from "../../../src/rpc/transport/status.js";
import { Problem } from "../../../src/gen/mesh/v1/task_service.js";

export type Callback = (error: Partial<ServiceError> | null, response?: unknown) => void;

export class Rejection extends Error {
  constructor(readonly problem: Problem) {
    super(problem.message);
  }
}

export function problem(
  code: string,
  httpStatus: number,
  overrides: Partial<Problem> = {},
): Problem {
  return {
    code,
    message: `refused: ${code}`,
    field: "",
    httpStatus,
    retryAfterMs: 0,
    logTimeMs: 0,
    ...overrides,
  };
}

export function throwRejection(code: string, httpStatus: number): never {
  throw new Rejection(problem(code, httpStatus));
}

/** Wraps a function as a unary handler. If it returns undefined, no response is sent. */
export function unary<Request>(handle: (request: Request) => unknown) {
  return (call: { request: Request }, callback: Callback): void =>
    respond(callback, () => handle(call.request));
}

/** Like `unary`, for the stream that carries the calls. */
export function streamed<Request>(handle: (request: Request) => unknown) {
  return (stream: ServerDuplexStream<{ id: number; request: Request }, unknown>): void => {
    stream.sendMetadata(new Metadata());
    stream.on("end", () => stream.end());
    stream.on("data", ({ id, request }: { id: number; request: Request }) => {
      try {
        const value = handle(request);
        if (value !== undefined) stream.write({ id, outcome: { $case: "response", value } });
      } catch (error) {
        if (!(error instanceof Rejection)) throw error;
        stream.write({ id, outcome: { $case: "problem", value: error.problem } });
      }
    });
  };
}

export function respond(callback: Callback, handle: () => unknown): void {
  try {
    const response = handle();
    if (response !== undefined) callback(null, response);
  } catch (error) {
    if (!(error instanceof Rejection)) {
      callback({ code: status.INVALID_ARGUMENT, details: String(error) });
      return;
    }
    const metadata = new Metadata();
    metadata.set(PROBLEM_METADATA_KEY, Buffer.from(Problem.encode(error.problem).finish()));
    callback({ code: status.FAILED_PRECONDITION, details: error.message, metadata });
  }
}
