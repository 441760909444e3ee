// The OpenAPI document, assembled by @fastify/swagger from the operation table and the endpoints.
import swagger from "@fastify/swagger";
import fastify, { type FastifySchema } from "fastify";
import { z } from "zod";
import { OPERATIONS, type RoutedName } from "../../contract/operations.js";
import { VERSION } from "../../platform/config/version.js";
import { name } from "../schemas/query-schema.js";
import { schedule as scheduleDefinition, scheduleName } from "../schemas/schedule-schema.js";
import { type EndpointDescription, routeOf } from "../routes/endpoint.js";
import { SECTIONS } from "../routes/index.js";
import { submission } from "../submissions/submission-schema.js";
import { type ErrorCode, ERRORS, errorsOf } from "./error-codes.js";
import { exampleOf, type JsonSchemas, jsonSchemas } from "./json-schemas.js";
import * as responses from "./responses.js";
import { STEP_LIMITS } from "../../contract/input/request-limits.js";

const JSON_TYPE = "application/json";
const PROBLEM_TYPE = "application/problem+json";

const API_DESCRIPTION =
  "Submit tasks and manage the mesh. All bodies are UTF-8 JSON. Unknown fields and " +
  "parameters are rejected with an error that names them. Responses may gain new fields, so " +
  "ignore any that you do not recognize.\n\nCalls that change state accept an " +
  "`Idempotency-Key` header. Repeating a call with the same key within 10 minutes returns " +
  "the original response and has no further effect. Every 503 includes `Retry-After`.";

const TOKEN_SCHEME = {
  type: "http",
  scheme: "bearer",
  description: "A token created by `taskmesh tokens add`, if authentication is enabled.",
} as const;

const IDEMPOTENCY_KEY_DESCRIPTION =
  "Repeating the call with the same key returns the original response and has no further effect.";

/** Schemas that get a name in generated clients. The others are inlined. */
const COMPONENTS: Readonly<Record<string, z.ZodType>> = {
  Submission: submission,
  Task: responses.task,
  SubmittedTask: responses.submittedTask,
  DeadLetter: responses.deadLetter,
  Reason: responses.reason,
  Queue: responses.queue,
  Key: responses.key,
  NamedLimit: responses.limit,
  Schedule: responses.schedule,
  ScheduleDefinition: scheduleDefinition,
  Worker: responses.worker,
  Problem: responses.problem,
};

/** Path parameters, by the prefix of the route. */
const PARAMS: Readonly<Record<string, z.ZodObject>> = {
  "/tasks/:id/events/:name": z.object({
    id: responses.taskIdSchema,
    name: z
      .string()
      .min(1)
      .max(STEP_LIMITS.nameLength)
      .meta({ examples: ["approval"] }),
  }),
  "/tasks/:id": z.object({ id: responses.taskIdSchema }),
  "/workers/:id": z.object({ id: responses.nodeIdSchema }),
  "/cluster/nodes/:id": z.object({ id: responses.nodeIdSchema }),
  "/chaos/nodes/:id": z.object({ id: responses.nodeIdSchema }),
  "/queues/:name": z.object({ name: name.meta({ examples: ["mail"] }) }),
  "/keys/:key": z.object({
    key: z
      .string()
      .min(1)
      .meta({ examples: ["acme"] }),
  }),
  "/limits/:name": z.object({ name: name.meta({ examples: ["llm"] }) }),
  "/schedules/:name": z.object({ name: scheduleName.meta({ examples: ["nightly"] }) }),
};

/** An endpoint joined with its row in the operation table. */
export interface DescribedCall extends Omit<EndpointDescription, "response"> {
  readonly id: RoutedName;
  readonly tag: string;
  readonly method: string;
  readonly url: string;
  /** `url` with parameters written as `{id}`. */
  readonly path: string;
  readonly changes: boolean;
  readonly params: z.ZodObject | undefined;
  readonly response: z.ZodType | undefined;
}

export const CALLS: readonly DescribedCall[] = SECTIONS.flatMap(({ title, endpoints }) =>
  Object.entries<EndpointDescription>(endpoints).map(([key, endpoint]) => {
    const id = key as RoutedName;
    const { method, url } = routeOf(id);
    return {
      ...endpoint,
      id,
      tag: title,
      method,
      url,
      path: url.replace(/:(\w+)/g, "{$1}"),
      changes: "changes" in OPERATIONS[id],
      params: Object.entries(PARAMS).find(([prefix]) => url.startsWith(prefix))?.[1],
      response: endpoint.response?.(responses),
    };
  }),
);

/**
 * Builds the document on a Fastify instance that never listens. On the gateway's own instance, the
 * plugin and every schema would have to load at start-up.
 */
export async function openApi(): Promise<object> {
  const usedSchemas = CALLS.flatMap((call) => [
    call.params,
    call.query,
    call.body?.schema,
    call.response,
  ]);
  const schemas = jsonSchemas(
    COMPONENTS,
    usedSchemas.filter((schema) => schema !== undefined),
  );
  const app = fastify();
  await app.register(swagger, {
    convertConstToEnum: false,
    openapi: {
      openapi: "3.1.1",
      info: { title: "taskmesh", version: VERSION, description: API_DESCRIPTION },
      servers: [{ url: "/" }],
      tags: SECTIONS.map(({ title, description }) => ({ name: title, description })),
      components: {
        schemas: schemas.components as Record<string, object>,
        securitySchemes: { token: TOKEN_SCHEME },
      },
      // The empty alternative is for a mesh without tokens.
      security: [{ token: [] }, {}],
    },
  });
  for (const call of CALLS) {
    const { method, url } = call;
    // Passed as a transform, so that Fastify compiles no validators or serializers.
    const config = { swaggerTransform: () => ({ url, schema: routeSchema(call, schemas) }) };
    app.route({ method, url, config, handler: () => undefined });
  }
  await app.ready();
  const document = app.swagger();
  await app.close();
  // The plugin marks every body as required, and drops the examples of a body that is a `$ref`.
  const paths = document.paths as Record<string, Record<string, { requestBody?: object }>>;
  for (const { method, path, body } of CALLS) {
    const operation = paths[path]?.[method.toLowerCase()];
    if (operation && body) operation.requestBody = requestBodyOf(body, schemas);
  }
  return document;
}

function routeSchema(call: DescribedCall, schemas: JsonSchemas): FastifySchema {
  const { id, tag, summary, description = "", params, query, changes } = call;
  const headers = Object.entries({
    ...(changes && { "Idempotency-Key": IDEMPOTENCY_KEY_DESCRIPTION }),
    ...call.headers,
  });
  return {
    operationId: id,
    tags: [tag],
    summary,
    description,
    params: params && schemas.of(params),
    querystring: query && schemas.of(query),
    headers: {
      type: "object",
      properties: Object.fromEntries(
        headers.map(([header, text]) => [header, { type: "string", description: text }]),
      ),
    },
    response: {
      ...successesOf(call, schemas),
      ...problemsOf(errorsOf(call.method, call), schemas),
    },
  };
}

function requestBodyOf(
  body: NonNullable<EndpointDescription["body"]>,
  schemas: JsonSchemas,
): object {
  const examples = Object.entries(body.examples).map(
    ([title, value]) => [title, { value }] as const,
  );
  const content = { schema: schemas.of(body.schema), examples: Object.fromEntries(examples) };
  return { required: body.optional !== true, content: { [JSON_TYPE]: content } };
}

function successesOf(call: DescribedCall, schemas: JsonSchemas): Record<string, object> {
  const { statuses = { 200: "Done." }, response, text } = call;
  const content: Record<string, object> = {};
  if (response !== undefined) {
    const schema = schemas.of(response);
    content[JSON_TYPE] = { schema, example: exampleOf(schema, schemas.components) };
  }
  if (text !== undefined) {
    const { mediaType, example } = text;
    const schema = { type: "string" as const };
    content[mediaType] = example === undefined ? { schema } : { schema, example };
  }
  return Object.fromEntries(
    Object.entries(statuses).map(([status, description]) => [
      status,
      status === "204" ? { description, type: "null" } : { description, content },
    ]),
  );
}

/** One response per status. Both its description and its schema list the codes. */
function problemsOf(codes: readonly ErrorCode[], schemas: JsonSchemas): Record<string, object> {
  const statuses = new Set(codes.map((code) => ERRORS[code].status));
  return Object.fromEntries(
    [...statuses].map((status) => {
      const statusCodes = codes.filter((code) => ERRORS[code].status === status);
      const schema = {
        allOf: [schemas.of(responses.problem), { properties: { code: { enum: statusCodes } } }],
      };
      const description = statusCodes
        .map((code) => `\`${code}\`: ${ERRORS[code].when}`)
        .join("\n\n");
      return [status, { description, content: { [PROBLEM_TYPE]: { schema } } }];
    }),
  );
}
