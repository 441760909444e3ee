// The OpenAPI document, made of what is written down of each call.
import type { z } from "zod";
import { VERSION } from "../../platform/config/version.js";
import { errorsOf } from "./call-errors.js";
import { chaosCalls } from "./chaos.js";
import { clusterCalls } from "./cluster.js";
import { COMPONENTS } from "./components.js";
import { deadLetterCalls } from "./dead-letters.js";
import type { DescribedBody, DescribedCall, DescribedCalls } from "./described-call.js";
import { type ErrorCode, ERRORS } from "./error-codes.js";
import { eventCalls } from "./events.js";
import { exampleOf } from "./example.js";
import { type JsonSchemas, jsonSchemas } from "./json-schemas.js";
import { measurementCalls } from "./measurements.js";
import type {
  MediaType,
  OpenApi,
  Operation,
  Parameter,
  RequestBody,
  Response,
} from "./open-api.js";
import { problem } from "./problem-answer.js";
import { queueCalls } from "./queues.js";
import { referenceCalls } from "./reference.js";
import { scheduleCalls } from "./schedules.js";
import { sessionCalls } from "./session.js";
import { taskCalls } from "./tasks.js";

/** In the order in which a reader needs them. */
export const SECTIONS: readonly DescribedCalls[] = [
  taskCalls,
  deadLetterCalls,
  queueCalls,
  scheduleCalls,
  eventCalls,
  clusterCalls,
  measurementCalls,
  chaosCalls,
  sessionCalls,
  referenceCalls,
];

const JSON_TYPE = "application/json";
const PROBLEM_TYPE = "application/problem+json";

const ABOUT =
  "Submit tasks and manage the mesh. All bodies are UTF-8 JSON. Unknown fields and " +
  "parameters are rejected with an error that names them. Responses may gain new fields, so " +
  "ignore any that you do not recognize.\n\nCalls that change state accept an " +
  "`Idempotency-Key` header. Repeating a call with the same key within 10 minutes returns " +
  "the original response and has no further effect. Every 503 includes `Retry-After`.";

const BY_TOKEN = {
  type: "http",
  scheme: "bearer",
  description: "A token created by `taskmesh tokens add`, if authentication is enabled.",
} as const;

/** The document of all calls. */
export function openApi(): OpenApi {
  const calls = SECTIONS.flatMap((section) =>
    Object.entries(section.calls).map(([name, call]) => ({ name, call, tag: section.title })),
  );
  const schemas = jsonSchemas(
    COMPONENTS,
    calls.flatMap(({ call }) => schemasOf(call)),
  );
  const paths: Record<string, Record<string, Operation>> = {};
  for (const { name, call, tag } of calls) {
    const [method = "", path = ""] = name.split(" ");
    (paths[path] ??= {})[method.toLowerCase()] = operationOf(method, call, tag, schemas);
  }
  return {
    openapi: "3.1.1",
    info: { title: "taskmesh", version: VERSION, description: ABOUT },
    servers: [{ url: "/" }],
    tags: SECTIONS.map(({ title, description }) => ({ name: title, description })),
    paths,
    components: { schemas: schemas.components, securitySchemes: { token: BY_TOKEN } },
    // Nothing does where the mesh has no tokens.
    security: [{ token: [] }, {}],
  };
}

function schemasOf({ path, query, body, answer }: DescribedCall): z.ZodType[] {
  return [path, query, body?.schema, answer].filter((one) => one !== undefined);
}

function operationOf(
  method: string,
  call: DescribedCall,
  tag: string,
  schemas: JsonSchemas,
): Operation {
  const { id, summary, description, body } = call;
  const parameters = parametersOf(call, schemas);
  return {
    operationId: id,
    tags: [tag],
    summary,
    ...(description === undefined ? {} : { description }),
    ...(parameters.length === 0 ? {} : { parameters }),
    ...(body === undefined ? {} : { requestBody: requestBodyOf(body, schemas) }),
    responses: { ...successesOf(call, schemas), ...problemsOf(errorsOf(method, call), schemas) },
  };
}

function requestBodyOf(body: DescribedBody, schemas: JsonSchemas): RequestBody {
  const examples = Object.entries(body.examples).map(
    ([title, value]) => [title, { value }] as const,
  );
  const content = { schema: schemas.of(body.schema), examples: Object.fromEntries(examples) };
  return { required: body.optional !== true, content: { [JSON_TYPE]: content } };
}

const KEY =
  "Repeating the call with the same key returns the original response and has no further effect.";

function parametersOf(call: DescribedCall, schemas: JsonSchemas): Parameter[] {
  const { path, query, changes, headers } = call;
  const ofHeaders = Object.entries({ ...(changes && { "Idempotency-Key": KEY }), ...headers });
  return [
    ...fieldsOf("path", path, schemas),
    ...fieldsOf("query", query, schemas),
    ...ofHeaders.map(([name, description]): Parameter => {
      return { name, in: "header", required: false, description, schema: { type: "string" } };
    }),
  ];
}

function fieldsOf(
  where: "path" | "query",
  fields: z.ZodObject | undefined,
  schemas: JsonSchemas,
): Parameter[] {
  if (fields === undefined) return [];
  const { properties = {}, required = [] } = schemas.of(fields);
  return Object.entries(properties).map(([name, field]) => {
    const { description, ...schema } = typeof field === "object" ? field : {};
    const told = description === undefined ? {} : { description };
    return { name, in: where, required: required.includes(name), ...told, schema };
  });
}

function successesOf(call: DescribedCall, schemas: JsonSchemas): Record<string, Response> {
  const { statuses = { 200: "Done." }, answer, text } = call;
  const content: Record<string, MediaType> = {};
  if (answer !== undefined) {
    const schema = schemas.of(answer);
    content[JSON_TYPE] = { schema, example: exampleOf(schema, schemas.components) };
  }
  if (text !== undefined) {
    const { mediaType, example } = text;
    const schema = { type: "string" as const };
    content[mediaType] = example === undefined ? { schema } : { schema, example };
  }
  return Object.fromEntries(
    Object.entries(statuses).map(([status, description]) => [status, { description, content }]),
  );
}

/** One response for each status: its codes are told in words and in the schema. */
function problemsOf(codes: readonly ErrorCode[], schemas: JsonSchemas): Record<string, Response> {
  const statuses = new Set(codes.map((code) => ERRORS[code].status));
  return Object.fromEntries(
    [...statuses].map((status) => {
      const some = codes.filter((code) => ERRORS[code].status === status);
      const schema = {
        allOf: [schemas.of(problem), { properties: { code: { enum: some } } }],
      };
      const description = some.map((code) => `\`${code}\`: ${ERRORS[code].when}`).join("\n\n");
      return [status, { description, content: { [PROBLEM_TYPE]: { schema } } }];
    }),
  );
}
