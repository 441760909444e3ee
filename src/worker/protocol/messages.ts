// The protocol between a supervisor and a host, which runs handlers for it in another thread or process.
// Messages are plain data and travel in batches. Every host supports the first group; the second is for a
// node's handler host.
//
//   to host    assign, cancel           run an attempt; abort it (response: aborted)
//   to host    permit                   until when attempts may start; they wait without one
//   to host    recall                   return an attempt unless it has started (response: recalled)
//   from host  started                  the handler is about to be called, so its timeout starts
//   from host  progress, line, chunk    the handler's output
//   from host  report                   the outcome; one for each assign that was not recalled
//   from host  request                  a handler's request to the mesh
//   to host    response                 the mesh's response to that request
//   from host  lateFact                 a suspended run has continued, which stops its task
//   to host    drain                    handlers hand their tasks back before their next step
//
//   from host  hello | load-failed      the user's module has loaded, or has failed to load
//   to host    grant                    extends the lease (response: acknowledged)
//   to host    ping                     checks the event loop, also in the SDK (response: pong)
//   from host  printed, blocked         console output; an attempt that blocked the event loop
//   from host  crashed                  a crash report: why the host is about to exit
//   to host    stop                     exit once no handler is running
import type { TaskError } from "../../gen/mesh/v1/task.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "../attempts/executor/attempt.js";
import type { UserModuleErrorCode } from "../attempts/errors.js";
import type { AbortReason } from "../attempts/handler.js";
import type { LogLine } from "../attempts/log-line.js";
import type { MeshResponse, MeshRequest, RequestId } from "../attempts/mesh-requests.js";
import type { AttemptResult } from "../attempts/outcome.js";
import type { LateFact } from "../attempts/executor/handler-place.js";

/** Identifies an attempt within one host, counting from 1 in assignment order. 0 means no attempt. */
export type AttemptNumber = number;

export interface Assign {
  readonly kind: "assign";
  readonly number: AttemptNumber;
  readonly assignment: TaskAssignment;
}

/** The attempt commands that every host supports. */
export type AttemptCommand =
  | Assign
  | { readonly kind: "cancel"; readonly number: AttemptNumber; readonly reason: AbortReason }
  | { readonly kind: "response"; readonly requestId: RequestId; readonly response: MeshResponse }
  /**
   * The time until which attempts may start, on the machine's monotonic clock. Before the first permit, there
   * is no limit.
   */
  | { readonly kind: "permit"; readonly untilMs: number }
  | { readonly kind: "recall"; readonly number: AttemptNumber }
  | { readonly kind: "drain" };

export interface Ping {
  readonly kind: "ping";
}

export interface Pong {
  readonly kind: "pong";
}

export type ToHost =
  | AttemptCommand
  | {
      readonly kind: "grant";
      readonly sequence: number;
      /**
       * The host owns its attempts until this time, on the monotonic clock that it shares with its node. A
       * carrier between machines counts from the time of its request.
       */
      readonly untilMs: number;
    }
  | Ping
  | { readonly kind: "stop" };

/** A task type in the user's module, and whether it requests its own thread. */
export interface HostedType {
  readonly name: string;
  readonly thread: boolean;
}

/** The attempt events that every host reports. */
export type AttemptEvent =
  | { readonly kind: "started" | "aborted"; readonly number: AttemptNumber }
  | {
      readonly kind: "progress";
      readonly number: AttemptNumber;
      readonly percent: number | undefined;
      readonly data?: string | undefined;
    }
  | { readonly kind: "line"; readonly number: AttemptNumber; readonly line: LogLine }
  | {
      readonly kind: "chunk";
      readonly number: AttemptNumber;
      readonly sequence: number;
      readonly json: string;
    }
  | {
      readonly kind: "request";
      readonly number: AttemptNumber;
      readonly requestId: RequestId;
      readonly request: MeshRequest;
    }
  | {
      readonly kind: "report";
      readonly number: AttemptNumber;
      readonly result: AttemptResult;
      /** When the handler actually ran. Set by hosts in which attempts wait for a slot. */
      readonly ran?: { readonly startedAtMs: number; readonly tookMs: number } | undefined;
    }
  | { readonly kind: "recalled" }
  | { readonly kind: "lateFact"; readonly fact: LateFact };

export type FromHost =
  | AttemptEvent
  | { readonly kind: "hello"; readonly types: readonly HostedType[] }
  | {
      readonly kind: "load-failed";
      readonly code: UserModuleErrorCode;
      readonly message: string;
      readonly type: string | undefined;
    }
  | { readonly kind: "acknowledged"; readonly sequence: number }
  | Pong
  | {
      readonly kind: "printed";
      readonly number: AttemptNumber;
      readonly stream: "stdout" | "stderr";
      readonly text: string;
    }
  | { readonly kind: "blocked"; readonly number: AttemptNumber; readonly forMs: number }
  | {
      readonly kind: "crashed";
      /** The attempt whose code caused the exit. */
      readonly number: AttemptNumber;
      /** The cause as a verb phrase, such as "called process.exit(1)". */
      readonly cause: string;
      readonly error: TaskError | undefined;
      /** Set by a pool thread, which sends this message only for code that a finished attempt left running. */
      readonly taskId?: string;
    };

export type CrashReport = Extract<FromHost, { kind: "crashed" }>;

/** The file descriptor of a host process's pipe to its node. It follows stdin, stdout and stderr. */
export const HOST_PIPE_FD = 3;

/** A host's startup settings. */
export interface HostSettings {
  /** Path of the user's module. */
  readonly userModule: string;
  /** Shared with the node if both are in the same process. See `shared-cell`. */
  readonly cell: SharedArrayBuffer | undefined;
  /** The service that the handlers' spans belong to. Undefined if the node does not trace. */
  readonly tracing: TracingSubject | undefined;
}

/** The startup settings of a thread that runs `thread: true` types. */
export interface PoolThreadSettings extends Pick<HostSettings, "tracing" | "cell"> {
  /** Undefined if there are only built-in types. */
  readonly userModule: string | undefined;
}

/** A host's end of its carrier. */
export interface HostChannel {
  send(batch: readonly FromHost[]): void;
  onBatch?: (batch: readonly ToHost[]) => void;
  /** Delivers received messages to `onBatch` synchronously, if the carrier supports it. */
  readNow(): void;
}
