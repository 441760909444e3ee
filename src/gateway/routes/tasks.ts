// /tasks and /tasks/{id}: submit, look at, cancel, run again.
import type { FastifyInstance } from "fastify";
import { clientSignal } from "../http/client-gone.js";
import { HttpProblem } from "../http/problem.js";
import { logJson, pageEnd, taskJson, isEnd } from "../../contract/resources/task.js";
import { rejectSubmissionQuery, takesNothing } from "../http/validated.js";
import { operationOf } from "../operation.js";
import { getRequestFrom, logsRequestFrom } from "../query-schema.js";
import { requireBody } from "../http/request-body.js";
import { type RouteContext, sendJson, taskIdFrom } from "../route-context.js";
import { submissionContext } from "../submission-context.js";
import { submissionFrom } from "../submission-schema.js";
import { submittedJson } from "../submission-json.js";
import { listRequestFrom } from "../task-query.js";
import { whyView } from "../../contract/resources/why.js";
import { pathPrefix } from "../http/public-address.js";

interface ById {
  readonly Params: { readonly id: string };
}

/** Adds `/tasks`: submit, list, look at, cancel, retry, and why one stands where it does. */
export function taskRoutes(app: FastifyInstance, context: RouteContext): void {
  const { meshOf, config, stopping } = context;

  app.post("/tasks", { preHandler: rejectSubmissionQuery }, async (request, reply) => {
    requireBody(request.body, "a JSON object");
    const item = submissionFrom(request.body, submissionContext(request, config));
    const submitted = await meshOf(request).submit(item);
    reply.code(submitted.created ? 201 : 200);
    reply.header("location", `${pathPrefix(request)}/tasks/${submitted.task?.id ?? ""}`);
    return sendJson(reply, submittedJson(submitted, item));
  });

  app.get("/tasks", async (request, reply) => {
    const page = await meshOf(request).bulk.list(listRequestFrom(request.query));
    return sendJson(reply, `{"tasks":[${page.tasks.map(taskJson).join(",")}],${pageEnd(page)}}`);
  });

  app.get<ById>("/tasks/:id", async (request, reply) => {
    const id = taskIdFrom(request.params.id);
    const read = getRequestFrom(id, request.query, config.limits.waitMs);
    const { signal, done } = clientSignal(reply, stopping);
    try {
      const task = await meshOf(request).get(read.request, signal);
      const goesOn = read.next !== undefined && !isEnd(task.status);
      if (goesOn) reply.header("link", `<${pathPrefix(request)}${read.next}>; rel="next"`);
      return await sendJson(reply, taskJson(task));
    } catch (error) {
      throw signal.aborted ? givenUp() : error;
    } finally {
      done();
    }
  });

  app.get<ById>("/tasks/:id/why", { preHandler: takesNothing }, async (request) =>
    whyView(await meshOf(request).why(taskIdFrom(request.params.id))),
  );

  app.get<ById>("/tasks/:id/logs", async (request, reply) => {
    const query = logsRequestFrom(taskIdFrom(request.params.id), request.query);
    return sendJson(reply, logJson(await meshOf(request).logs(query)));
  });

  app.delete<ById>("/tasks/:id", { preHandler: takesNothing }, async (request, reply) => {
    const task = await meshOf(request).cancel(taskIdFrom(request.params.id), operationOf(request));
    return sendJson(reply, taskJson(task));
  });

  app.post<ById>("/tasks/:id/retry", { preHandler: takesNothing }, async (request, reply) => {
    const task = await meshOf(request).retry(taskIdFrom(request.params.id), operationOf(request));
    return sendJson(reply, taskJson(task));
  });
}

/** Heard by the client only where the gateway is the one that gives up. */
function givenUp(): HttpProblem {
  const options = { retryAfterMs: 1_000 };
  return new HttpProblem(503, "stopping", "the gateway is stopping; use another one", options);
}
