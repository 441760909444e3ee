// The routes of the HTTP API, on the gateway at BENCH_GATEWAY_URL.
import { request } from "undici";
import {
  cancelledTask,
  FEW,
  fewCancelled,
  fewDead,
  fewPending,
  newLimit,
  newQueue,
  newSchedule,
  pendingTask,
  YEARLY,
} from "./native-fixture.mjs";
import { given, newName, times } from "./serve.mjs";

/** @typedef {import("./serve.mjs").Cases<import("./native-fixture.mjs").Fixture>} Cases */

const FAULT = "it injects or heals a fault";

/** The routes without a case, and why. */
export const UNTIMED = {
  "PUT /chaos/links": FAULT,
  "DELETE /chaos/links": FAULT,
  "GET /chaos/links": "it needs chaos.enabled",
  "POST /chaos/nodes/:id": FAULT,
  "DELETE /chaos": FAULT,
  "POST /workers/:id/drain": "it removes a node",
  "POST /cluster/transfer": "bench failover times it",
  "POST /session": "it needs tokens",
  "GET /health/machine": "it needs taskmesh server",
};

/** @type {Cases} */
export const SIZED = {
  "POST /tasks": (f) => post("/tasks", { ...YEARLY.task, queue: f.queue }),
  "POST /tasks/batch, 20 tasks": (f) =>
    post(
      "/tasks/batch",
      times(FEW, () => ({ ...YEARLY.task, queue: f.queue })),
    ),
  "GET /tasks": () => get("/tasks"),
  "GET /tasks, dead": () => get("/tasks?status=dead"),
  "GET /tasks/waiting": () => get("/tasks/waiting"),
  "GET /tasks/:id": (f) => get(`/tasks/${f.id}`),
  "GET /tasks/:id, linearizable": (f) => get(`/tasks/${f.id}?consistency=linearizable`),
  "GET /tasks/:id/why": given(pendingTask, (id) => get(`/tasks/${id}/why`)),
  "GET /tasks/:id/logs": (f) => get(`/tasks/${f.workflowId}/logs`),
  "GET /tasks/:id/results": (f) => get(`/tasks/${f.workflowId}/results`),
  "GET /tasks/:id/steps": (f) => get(`/tasks/${f.workflowId}/steps`),
  "GET /tasks/:id/tree": (f) => get(`/tasks/${f.workflowId}/tree`),
  "GET /tasks/:id/stream": (f) => get(`/tasks/${f.workflowId}/stream`),
  "POST /tasks/:id/events/:name": given(pendingTask, (id) => post(`/tasks/${id}/events/event`, 1)),
  "PATCH /tasks/:id": given(pendingTask, (id) => send("PATCH", `/tasks/${id}`, { data: 1 })),
  "DELETE /tasks/:id": given(pendingTask, (id) => send("DELETE", `/tasks/${id}`)),
  "POST /tasks/:id/retry": given(cancelledTask, (id) => post(`/tasks/${id}/retry`)),
  "POST /tasks/:id/delete": given(cancelledTask, (id) => post(`/tasks/${id}/delete`)),
  "POST /tasks/actions, first page": given(fewCancelled, (filter) =>
    post("/tasks/actions", { action: "retry", filter }),
  ),
  "POST /tasks/actions/preview, first page": given(fewPending, (filter) =>
    post("/tasks/actions/preview", { action: "cancel", filter }),
  ),
  "GET /dead-letters": () => get("/dead-letters"),
  "GET /dead-letters/groups": () => get("/dead-letters/groups"),
  "POST /dead-letters/retry, 20 tasks": given(fewDead, (ids) =>
    post("/dead-letters/retry", { ids }),
  ),
  "DELETE /dead-letters, 20 tasks": given(fewDead, (ids) =>
    send("DELETE", "/dead-letters", { ids }),
  ),

  "GET /queues": () => get("/queues"),
  "GET /queues/:name": (f) => get(`/queues/${f.queue}`),
  "PUT /queues/:name": (f) => send("PUT", `/queues/${f.queue}`, { concurrency: 1_000 }),
  "PATCH /queues/:name": (f) => send("PATCH", `/queues/${f.queue}`, { concurrency: 1_000 }),
  "POST /queues/:name/pause": (f) => post(`/queues/${f.queue}/pause`),
  "POST /queues/:name/resume": given(
    (f) => f.client.queues.pause(f.queue),
    ({ name }) => post(`/queues/${name}/resume`),
  ),
  "GET /keys": () => get("/keys"),
  "GET /keys/:key": () => get("/keys/known"),
  "PUT /keys/:key": () => send("PUT", "/keys/known", { concurrency: 10 }),
  "POST /keys/:key/pause": () => post("/keys/known/pause"),
  "POST /keys/:key/resume": () => post("/keys/known/resume"),
  "DELETE /keys/:key, 20 tasks": given(fewPending, ({ concurrencyKey }) =>
    send("DELETE", `/keys/${concurrencyKey}`),
  ),

  "GET /job-schedulers": () => get("/job-schedulers"),
  "GET /events": () => open("/events"),
  "GET /overview": () => open("/overview"),
  "GET /statistics": () => get("/statistics"),
  "GET /attention": () => get("/attention"),
  "GET /workers": () => get("/workers"),
  "GET /health": () => get("/health"),
  "GET /metrics": () => get("/metrics"),
  "GET /cluster": () => get("/cluster"),
  "GET /cluster/nodes/:id/log": () => get("/cluster/nodes/n1/log"),
  "POST /cluster/verify": () => post("/cluster/verify"),
  "POST /cluster/compact": () => post("/cluster/compact"),
};

/** @type {Cases} */
export const UNSIZED = {
  "one submission": () => post("/tasks", { ...YEARLY.task, queue: "other" }),
  "DELETE /queues/:name": given(newQueue, (name) => send("DELETE", `/queues/${name}`)),
  "GET /limits": () => get("/limits"),
  "GET /limits/:name": () => get("/limits/known"),
  "PUT /limits/:name": () => send("PUT", "/limits/known", { concurrency: 10 }),
  "POST /limits/:name/block": () => post("/limits/known/block", { forMs: 1 }),
  "DELETE /limits/:name": given(newLimit, (name) => send("DELETE", `/limits/${name}`)),
  "GET /schedules": () => get("/schedules"),
  "GET /schedules/:name": () => get("/schedules/known"),
  "PUT /schedules/:name": () => send("PUT", `/schedules/${newName()}`, YEARLY),
  "POST /schedules/:name/pause": () => post("/schedules/known/pause"),
  "POST /schedules/:name/resume": () => post("/schedules/known/resume"),
  "POST /schedules/:name/run": () => post("/schedules/known/run"),
  "POST /schedules/sync": () =>
    post("/schedules/sync", { owner: "owner", schedules: { [newName()]: YEARLY } }),
  "DELETE /schedules/:name": given(newSchedule, (name) => send("DELETE", `/schedules/${name}`)),
  "GET /health/live": () => get("/health/live"),
  "GET /health/ready": () => get("/health/ready"),
  "GET /metrics/targets": () => get("/metrics/targets"),
  "GET /session": () => get("/session"),
  "DELETE /session": () => send("DELETE", "/session"),
  "GET /": () => get("/"),
  "GET /openapi.json": () => get("/openapi.json"),
  "GET /docs": () => get("/docs"),
  "GET /docs/grpc": () => get("/docs/grpc"),
};

/** @param {string} path */
function get(path) {
  return send("GET", path);
}

/** @param {string} path @param {unknown} [body] */
function post(path, body) {
  return send("POST", path, body);
}

/** @param {string} method @param {string} path @param {unknown} [body] */
async function send(method, path, body) {
  return (await respond(method, path, body)).text();
}

/** Waits for the first bytes of an endless response. @param {string} path */
async function open(path) {
  for await (const chunk of await respond("GET", path)) return chunk;
  throw new Error(`${path} sent nothing`);
}

/** @param {string} method @param {string} path @param {unknown} [json] */
async function respond(method, path, json) {
  const content = json !== undefined && {
    body: JSON.stringify(json),
    headers: { "content-type": "application/json" },
  };
  const { statusCode, body } = await request(`${process.env["BENCH_GATEWAY_URL"]}${path}`, {
    method,
    ...content,
  });
  if (statusCode >= 400) throw new Error(`status ${statusCode}: ${await body.text()}`);
  return body;
}
