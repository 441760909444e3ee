// What travels between the node and the thread that runs a handler.
import type { MessagePort } from "node:worker_threads";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import type { AbortReason } from "../attempts/handler.js";
import type { LogLine } from "../attempts/log-line.js";
import type { MeshAnswer, MeshRequest } from "../attempts/mesh-requests.js";

/** One attempt, as a thread is given it; it answers with an `AttemptResult`. */
export interface ThreadJob {
  readonly assignment: TaskAssignment;
  /** The user's module, where there is one. */
  readonly userModule: string | undefined;
  readonly maxResultBytes: number;
  /** Whose spans the handlers' are; undefined where the node does not trace. */
  readonly tracing: TracingSubject | undefined;
  /** For what is said while it runs. */
  readonly port: MessagePort;
}

export type ToThread =
  /** The attempt is to stop. */
  | { readonly kind: "stop"; readonly reason: AbortReason }
  | { readonly kind: "answer"; readonly question: number; readonly answer: MeshAnswer };

/** From the thread; `started` comes first. */
export type ThreadMessage =
  | { readonly kind: "started" }
  | { readonly kind: "progress"; readonly percent: number }
  | { readonly kind: "line"; readonly line: LogLine }
  /** Answered by one `answer`. */
  | { readonly kind: "ask"; readonly question: number; readonly request: MeshRequest }
  /** The thread ends by what an earlier attempt left behind in it: in words, whose and what. */
  | { readonly kind: "ended-by-another"; readonly why: string };
