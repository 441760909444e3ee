// mesh.v1.TaskService: what only the leader can do goes through the forwarder, reads are done here.
import {
  type SubmitTaskRequest,
  type SubmitTaskResponse,
  type SubmitTasksRequest,
  type SubmitTasksResponse,
  type TaskServiceServer,
  TaskServiceService,
} from "../../gen/mesh/v1/task_service.js";
import { deadLetterCalls } from "./dead-letter-calls.js";
import type { EdgeLog } from "../../rpc/transport/edge-log.js";
import type { Forwarder } from "./forwarding/forwarding.js";
import { changeHandler, leaderHandler } from "./forwarding/leader-call.js";
import { serializedOnce } from "./once-per-object.js";
import { streamHandler } from "./server/stream-call.js";
import type { SubmissionForwarder } from "./forwarding/submission-forwarder.js";
import type { LeaderTaskOperations, TaskReads } from "./task-backend.js";
import { ofNamed } from "./named-requests.js";
import { unaryHandler, type UnaryMethod } from "./server/unary-call.js";

/** As in the .proto file; watches share the messages that they are sent, and their bytes. */
export const taskServiceDefinition = {
  ...TaskServiceService,
  watchTasks: serializedOnce(TaskServiceService.watchTasks),
} as const;

type SubmitOne = UnaryMethod<SubmitTaskRequest, SubmitTaskResponse>;
type SubmitMany = UnaryMethod<SubmitTasksRequest, SubmitTasksResponse>;

/** Puts the submissions of clients into traces. */
export interface TracedSubmissions {
  one(submit: SubmitOne): SubmitOne;
  many(submit: SubmitMany): SubmitMany;
}

export interface TaskServiceOptions {
  readonly operations: LeaderTaskOperations;
  readonly reads: TaskReads;
  readonly forwarder: Forwarder;
  readonly log: EdgeLog;
  readonly submissions: SubmissionForwarder;
  /** Default: submissions are not traced. */
  readonly traced?: TracedSubmissions | undefined;
}

/**
 * mesh.v1.TaskService: reads are answered by this node, changes by the leader, submissions joined
 * on their way to it.
 */
export function createTaskService(options: TaskServiceOptions): TaskServiceServer {
  const { operations, reads, forwarder, log, traced, submissions } = options;
  const one: SubmitOne = (request, context) => submissions.one(request, context);
  const many: SubmitMany = async (request, context) => ({
    results: await submissions.many(request, context),
  });
  return {
    submitTask: unaryHandler(traced?.one(one) ?? one, log),
    submitTasks: unaryHandler(traced?.many(many) ?? many, log),
    getTask: ofNamed(
      unaryHandler(
        async (request, { signal }) => ({ task: await reads.get(request, signal) }),
        log,
      ),
    ),
    listTasks: unaryHandler((request) => reads.list(request), log),
    countTasks: unaryHandler((request) => reads.count(request), log),
    groupDeadLetters: unaryHandler((request) => reads.deadLetterGroups(request), log),
    changeTasks: changeHandler(
      options,
      TaskServiceService.changeTasks,
      (own) => operations.bulk.change(own),
      (peer) => peer.tasks.changeTasks.bind(peer.tasks),
    ),
    listTaskLogs: ofNamed(unaryHandler((request) => reads.logs(request), log)),
    cancelTask: ofNamed(
      changeHandler(
        options,
        TaskServiceService.cancelTask,
        async (own) => ({ task: await operations.cancel(own) }),
        (peer) => peer.tasks.cancelTask.bind(peer.tasks),
      ),
    ),
    retryTask: ofNamed(
      changeHandler(
        options,
        TaskServiceService.retryTask,
        async (own) => ({ task: await operations.retry(own) }),
        (peer) => peer.tasks.retryTask.bind(peer.tasks),
      ),
    ),
    whyTask: ofNamed(
      leaderHandler(
        options,
        (own, { signal }) => operations.why(own, signal),
        (peer) => peer.tasks.whyTask.bind(peer.tasks),
      ),
    ),
    ...deadLetterCalls(operations.deadLetters, forwarder, log),
    watchTasks: streamHandler((request, signal) => reads.watch(request, signal), log),
  };
}
