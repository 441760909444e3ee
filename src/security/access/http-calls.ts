// What each call of a gateway takes. A route that is new has no row here, and no gateway starts without one.
import type { Right } from "./grants.js";

/** By method and path, its parameters as `:name`. */
const HTTP_RIGHTS: Readonly<Record<string, Right>> = {
  "GET /": "public",
  "GET /assets/*": "public",
  "GET /docs": "public",
  "GET /docs/grpc": "public",
  "GET /openapi.json": "public",
  "GET /health/live": "public",
  "GET /health/ready": "public",
  "GET /session": "public",
  "POST /session": "public",
  "DELETE /session": "public",
  "GET /health": "read",
  "GET /metrics": "read",
  "GET /metrics/targets": "read",
  "GET /statistics": "read",
  "GET /overview": "read",
  "GET /events": "read",
  "POST /tasks": "submit",
  "POST /tasks/batch": "submit",
  "GET /tasks": "read",
  "GET /tasks/:id": "read",
  "GET /tasks/:id/why": "read",
  "GET /tasks/:id/logs": "read",
  "DELETE /tasks/:id": "operate",
  "POST /tasks/:id/retry": "operate",
  "POST /tasks/actions": "operate",
  "GET /dead-letters": "read",
  "GET /dead-letters/groups": "read",
  "POST /dead-letters/retry": "operate",
  "DELETE /dead-letters": "operate",
  "GET /queues": "read",
  "GET /queues/:name": "read",
  "PUT /queues/:name": "operate",
  "POST /queues/:name/pause": "operate",
  "POST /queues/:name/resume": "operate",
  "GET /schedules": "read",
  "GET /schedules/:name": "read",
  "PUT /schedules/:name": "operate",
  "DELETE /schedules/:name": "operate",
  "GET /workers": "read",
  "POST /workers/:id/drain": "admin",
  "GET /cluster": "find",
  "POST /cluster/verify": "admin",
  "POST /cluster/transfer": "admin",
  "GET /chaos/links": "read",
  "PUT /chaos/links": "admin",
  "DELETE /chaos/links": "admin",
  "POST /chaos/nodes/:id": "admin",
  "DELETE /chaos": "admin",
};

/**
 * What a route takes; HEAD takes what GET does.
 * @throws Error where the route has no row: whoever adds one decides who may call it
 */
export function httpRight(method: string, pattern: string): Right {
  const call = `${method === "HEAD" ? "GET" : method} ${pattern}`;
  const right = HTTP_RIGHTS[call];
  if (right !== undefined) return right;
  throw new Error(
    `${call} has no row in src/security/access/http-calls.ts: say there what it takes`,
  );
}
