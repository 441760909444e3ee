// Holds callers who reach some queues only to those, service by service. Each method has a rule, or says that there is
// nothing of queues in it: one that is new does not compile without. Whoever reaches all queues passes untouched.
import type { Metadata, StatusObject } from "@grpc/grpc-js";
import type { Problem } from "../../../gen/mesh/v1/task_service.js";
import type { EdgeLog } from "../../../rpc/transport/edge-log.js";
import { reachIn } from "../server/caller-reach.js";
import type { ServedService } from "../server/readable-requests.js";
import { problemIn, statusFrom } from "../../../rpc/transport/status.js";
import { type FindTask, NarrowCaller } from "./narrow-caller.js";

type RequestOf<Method> = Method extends { requestDeserialize: (bytes: Buffer) => infer Request }
  ? Request
  : never;
type ResponseOf<Method> = Method extends { responseDeserialize: (bytes: Buffer) => infer Response }
  ? Response
  : never;

/** Asks the service itself, by the name of any of its methods that answers once. */
export type Ask<Service> = <Name extends keyof Service>(
  method: Name,
  request: RequestOf<Service[Name]>,
) => Promise<ResponseOf<Service[Name]>>;

/** Answers in the place of the method. */
type AnswerRule<Service, Name extends keyof Service> = (
  request: RequestOf<Service[Name]>,
  caller: NarrowCaller,
  ask: Ask<Service>,
) => Promise<ResponseOf<Service[Name]>>;

/** What the caller is sent of a message of a stream; undefined: nothing. */
type StreamRule<Service, Name extends keyof Service> = (
  message: ResponseOf<Service[Name]>,
  caller: NarrowCaller,
) => ResponseOf<Service[Name]> | undefined;

/** "whole" where there is nothing of single queues in it, or where only those call it who reach all. */
export type Narrowing<Service> = {
  readonly [Name in keyof Service]:
    | "whole"
    | (Service[Name] extends { readonly responseStream: true }
        ? StreamRule<Service, Name>
        : AnswerRule<Service, Name>);
};

type AnyRule = (given: unknown, caller: NarrowCaller, ask: Ask<never>) => unknown;
type Answer = (error: Partial<StatusObject> | null, response?: unknown) => void;
type Handler = (call: NarrowedCall, answer?: Answer) => void;

interface NarrowedCall {
  readonly request: unknown;
  readonly metadata: Metadata;
  getPath(): string;
  write(message: unknown, written?: () => void): boolean;
}

export interface NarrowingParts {
  readonly findTask: FindTask;
  readonly log: EdgeLog;
}

/** The service, with its callers held to what they reach. */
export function narrowed<Service>(
  { definition, implementation }: ServedService,
  rules: Narrowing<Service>,
  { findTask, log }: NarrowingParts,
): ServedService {
  const handlers = implementation as unknown as Readonly<Record<string, Handler>>;
  const held = Object.entries(handlers).map(([name, handler]): [string, Handler] => {
    const rule = (rules as Readonly<Record<string, AnyRule | "whole">>)[name];
    if (rule === "whole") return [name, handler];
    if (rule === undefined) throw new Error(`${name} has no rule for callers of some queues`);
    const hold: Handler = (call, answer) => {
      const reach = reachIn(call.metadata);
      if (reach === undefined) {
        handler(call, answer);
        return;
      }
      const caller = new NarrowCaller(reach, findTask);
      if (answer === undefined) {
        handler(
          writingThrough(call, (message) => rule(message, caller, never)),
          answer,
        );
        return;
      }
      const ask = (method: string, request: unknown): Promise<unknown> =>
        new Promise((resolve, reject) => {
          handlers[method]?.(asking(call, caller.asHisOwn(request)), (error, response) => {
            if (error === null) resolve(response);
            else reject(new Refused(error));
          });
        });
      // What a rule throws before its first promise is a refusal, too.
      const held = new Promise((resolve) => {
        resolve(rule(call.request, caller, ask as never));
      });
      held.then(
        (response) => answer(null, caller.shown(response)),
        (error: unknown) =>
          answer(error instanceof Refused ? error.status : statusFrom(error, log, call.getPath())),
      );
    };
    return [name, hold];
  });
  return { definition, implementation: Object.fromEntries(held) };
}

/** What the service itself has refused a call with. */
export class Refused extends Error {
  override readonly name = "Refused";
  constructor(readonly status: Partial<StatusObject>) {
    super(status.details);
  }

  /** That of its Problem, such as "not_found". */
  get code(): string | undefined {
    return this.#problem?.code;
  }

  /** What of the request is at fault; empty where it is none of its fields. */
  get field(): string | undefined {
    return this.#problem?.field;
  }

  get #problem(): Problem | undefined {
    const { metadata } = this.status;
    return metadata && problemIn(metadata);
  }
}

const never: Ask<never> = () => Promise.reject(new Error("a stream asks for nothing else"));

/** The call, with another request. */
function asking(call: NarrowedCall, request: unknown): NarrowedCall {
  return seenAs(call, { request });
}

/** The call, whose messages are looked at before they are sent. */
function writingThrough(call: NarrowedCall, shown: (message: unknown) => unknown): NarrowedCall {
  const write = (message: unknown, written?: () => void): boolean => {
    const part = shown(message);
    if (part !== undefined) return call.write(part, written);
    if (written !== undefined) setImmediate(written);
    return true;
  };
  return seenAs(call, { write });
}

/** The same object, but for what is named: gRPC looks at more of a call than there are types for. */
function seenAs<T extends object>(call: T, other: Partial<T>): T {
  return new Proxy(call, {
    get(target, key) {
      if (Object.hasOwn(other, key)) return Reflect.get(other, key) as unknown;
      const value: unknown = Reflect.get(target, key);
      return typeof value === "function" ? (value.bind(target) as unknown) : value;
    },
  });
}
