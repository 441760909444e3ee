// The HTTP side of an operation: its schemas, its documentation and its translation to an RPC.
import type { FastifyInstance, FastifyReply, FastifyRequest, RouteOptions } from "fastify";
import type { z } from "zod";
import {
  OPERATIONS,
  type RequestOf,
  type ResponseOf,
  type RoutedName,
  type UnaryName,
} from "../../contract/operations.js";
import type { CallLimits } from "../../rpc/calls/mesh-caller.js";
import { requireBody } from "../http/request-body.js";
import { requireNoBody, requireNoQuery } from "../http/validated.js";
import type { CallerMesh } from "../mesh.js";
import type { ErrorCode } from "../openapi/error-codes.js";
import type * as responses from "../openapi/responses.js";
import { operationOf } from "../http/idempotency.js";
import type { RouteContext } from "./context.js";
import { NO_TASK_ID } from "../../contract/presentation.js";
import { HttpProblem } from "../http/problem.js";
import { listRequestFrom } from "../schemas/task-query.js";

const TASK_ID = /^[0-7][0-9A-HJKMNP-TV-Z]{25}$/;

export interface EndpointDescription {
  readonly summary: string;
  /** Markdown. */
  readonly description?: string;
  readonly query?: z.ZodObject;
  readonly body?: {
    readonly schema: z.ZodType;
    readonly optional?: true;
    /** By title. A test sends each one to a mesh. */
    readonly examples: Readonly<Record<string, unknown>>;
  };
  /** The gateway responds even if the mesh does not. */
  readonly local?: true;
  /** Request headers specific to this call, with their descriptions. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Success statuses, with their descriptions. Default: 200. */
  readonly statuses?: Readonly<Record<number, string>>;
  /** The JSON response. A function, so that response schemas are not built at start-up. */
  readonly response?: (schemas: typeof responses) => z.ZodType;
  /** A response in another media type. */
  readonly text?: { readonly mediaType: string; readonly example?: string };
  /** Error codes in addition to the common ones. */
  readonly errors?: readonly ErrorCode[];
}

type ParamsOf<Route> = Route extends `${string}:${infer Rest}`
  ? Rest extends `${infer Name}/${infer Tail}`
    ? Name | ParamsOf<Tail>
    : Rest
  : never;

type CallableName = Exclude<UnaryName, "submitTask" | "submitTasks">;

export interface Call<Name extends RoutedName> {
  readonly request: FastifyRequest;
  readonly reply: FastifyReply;
  readonly params: Readonly<Record<ParamsOf<(typeof OPERATIONS)[Name]["route"]>, string>>;
  readonly context: RouteContext;
  /** The mesh, with the caller's permissions. */
  readonly mesh: CallerMesh;
  /** Calls this operation's RPC on `mesh`. A mutating call gets its operation ID from `Idempotency-Key`. */
  readonly rpc: Name extends CallableName
    ? (
        request: Omit<RequestOf<Name>, "operation">,
        limits?: CallLimits,
      ) => Promise<ResponseOf<Name>>
    : never;
}

export interface Endpoint<Name extends RoutedName> extends EndpointDescription {
  /** Replaces the default, which rejects a query or body that the endpoint does not declare. */
  readonly preHandler?: RouteOptions["preHandler"];
  /** "manual": the route has its own state or body parser, and `buildServer` adds it separately. */
  readonly handle: "manual" | ((call: Call<Name>) => unknown);
}

export type Endpoints = { readonly [Name in RoutedName]: Endpoint<Name> };

/** Endpoints on one subject: a tag in the OpenAPI document. */
export interface Section {
  readonly title: string;
  readonly description: string;
  readonly endpoints: Partial<Endpoints>;
}

export function routeOf(name: RoutedName): { readonly method: string; readonly url: string } {
  const [method = "", url = ""] = OPERATIONS[name].route.split(" ");
  return { method, url };
}

export function addEndpoint<Name extends RoutedName>(
  app: FastifyInstance,
  name: Name,
  endpoint: Endpoints[Name],
  context: RouteContext,
): void {
  const { handle, query, body, preHandler }: Endpoint<Name> = endpoint;
  if (handle === "manual") return;
  const changes = "changes" in OPERATIONS[name];
  const namesTask = routeOf(name).url.startsWith("/tasks/:id");
  app.route({
    ...routeOf(name),
    preHandler: preHandler ?? [
      ...(body ? [] : [requireNoBody]),
      ...(query ? [] : [requireNoQuery]),
    ],
    handler: (request, reply) => {
      const mesh = context.meshOf(request);
      if (namesTask && !TASK_ID.test((request.params as { id: string }).id))
        return rejectTaskId(mesh);
      if (body && !body.optional) requireBody(request.body, "a JSON object");
      const rpc = (message: object, limits?: CallLimits): Promise<unknown> =>
        mesh.call(
          name as CallableName,
          changes ? { ...message, operation: operationOf(request) } : message,
          limits,
        );
      return handle({ request, reply, params: request.params, context, mesh, rpc } as Call<Name>);
    },
  });
}

/** No task can have a malformed ID, so the response is 404 even if the mesh is unavailable. It may be a job's ID. */
async function rejectTaskId(mesh: CallerMesh): Promise<never> {
  const page = await mesh
    .call("listTasks", listRequestFrom({ id: NO_TASK_ID }), { retryForMs: 0 })
    .catch(() => undefined);
  const note = page?.retained === undefined ? "" : `; ${page.retained.message}`;
  throw new HttpProblem(404, "not_found", `there is no task with this id${note}`);
}

// Records the methods of each path. It lists the calls, and distinguishes a wrong method from an unknown path
// (RFC 9110 §15.5.6 requires Allow).

export class MethodTable {
  readonly #paths = new Map<string, { readonly match: RegExp; readonly methods: Set<string> }>();

  /** @param pattern a route's path, its parameters written as `:name` */
  add(pattern: string, methods: readonly string[]): void {
    const entry = this.#paths.get(pattern) ?? { match: matcherOf(pattern), methods: new Set() };
    for (const method of methods) entry.methods.add(method);
    this.#paths.set(pattern, entry);
  }

  /** Every call, as `GET /tasks/{id}`, in the order in which the routes were added. */
  calls(): readonly string[] {
    return [...this.#paths].flatMap(([pattern, { methods }]) => {
      const path = pattern.replace(/:(\w+)/g, "{$1}");
      return [...methods]
        .filter((method) => method !== "HEAD")
        .map((method) => `${method} ${path}`);
    });
  }

  /** The methods of a path, sorted. Empty for an unknown path. */
  allowedMethods(path: string): readonly string[] {
    const matching = [...this.#paths.values()].filter(({ match }) => match.test(path));
    return [...new Set(matching.flatMap(({ methods }) => [...methods]))].sort();
  }
}

function matcherOf(pattern: string): RegExp {
  const parts = pattern.split("/").map((part) => {
    return part.startsWith(":") ? "[^/]+" : part.replace(/[.*+?^${}()|[\]\\]/g, "\\$&");
  });
  return new RegExp(`^${parts.join("/")}$`);
}
