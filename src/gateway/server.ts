// Builds the HTTP server: body parsing, error responses and routes. It depends only on the mesh's interface.
import fastify, { type FastifyInstance, type FastifyReply, type FastifyRequest } from "fastify";
import { logField, type Logger } from "../platform/telemetry/logger.js";
import { type ResponseBudget, limitResponses } from "./http/response-budget.js";
import { StreamBudget } from "./http/stream-budget.js";
import { discardUnreadBodies } from "./http/unread-body.js";
import { limitBodies } from "./http/body-budget.js";
import { authorizeRequests, SessionCookie } from "./http/request-auth.js";
import { createMeshResolver } from "./mesh.js";
import { respondToClientError, toProblem } from "./http/to-problem.js";
import type { GatewayCertificates } from "./gateway-certificates.js";
import { measureRequests, metricsRoutes } from "./routes/metrics.js";
import { readBody } from "./http/json-body.js";
import { addBodyParser } from "./http/request-body.js";
import type { BodyTiming } from "./http/body-pool.js";
import { MethodTable, addEndpoint } from "./routes/endpoint.js";
import {
  HttpProblem,
  PROBLEM_CONTENT_TYPE,
  problemBody,
  retryAfterSeconds,
} from "./http/problem.js";
import { requireUtf8Query } from "./http/validated.js";
import type { RouteContext } from "./routes/context.js";
import { machineReadinessOf } from "./routes/mesh-condition.js";
import { IdempotentCalls } from "./http/idempotency.js";
import { dashboardRoutes } from "./routes/dashboard.js";
import { eventRoutes } from "./routes/events.js";
import { overviewRoutes } from "./routes/overview.js";
import { referenceRoutes } from "./routes/reference.js";
import { sessionRoutes } from "./routes/session.js";
import { streamRoutes } from "./routes/streams.js";
import { taskBatchRoutes } from "./routes/task-batch.js";
import { addSafeHeaders } from "./http/safe-headers.js";
import { pathPrefix } from "./http/public-address.js";
import type { RoutedName } from "../contract/operations.js";
import { ENDPOINTS } from "./routes/index.js";
import { STEP_LIMITS } from "../contract/input/request-limits.js";
import { maxBodyBytes } from "../platform/config/scheduling-schema.js";
import { requiresClientCertificate } from "../platform/config/schema.js";
import { webPageCheck } from "../security/access/web-pages.js";

/** How often to check for incomplete requests that have timed out. Node.js's default is 30 s. */
const REQUEST_CHECK_INTERVAL_MS = 1_000;

export interface ServerOptions extends Omit<
  RouteContext,
  "meshOf" | "machine" | "localCalls" | "streamBudget"
> {
  readonly logger: Logger;
  readonly limits?: Partial<ServerLimits>;
}

/** Time and memory limits for clients. */
export interface ServerLimits extends BodyTiming, Omit<ResponseBudget, "maxBytes"> {
  /** Time limit for receiving a request, including its body. */
  readonly requestTimeoutMs: number;
}

const DEFAULT_LIMITS: ServerLimits = {
  requestTimeoutMs: 30_000,
  waitMs: 10_000,
  graceBytes: 65_536,
  minBytesPerCheck: 81_920,
  checkIntervalMs: 5_000,
  stallMs: 30_000,
  waitLimitMs: 5_000,
};

/** Builds the server without listening. */
export function buildServer(options: ServerOptions): FastifyInstance {
  const limits = { ...DEFAULT_LIMITS, ...options.limits };
  const { config, certificates, access, mesh } = options;
  const { bodiesBytes: maxBytes } = config.limits;
  const timeouts = {
    connectionsCheckingInterval: Math.min(REQUEST_CHECK_INTERVAL_MS, limits.requestTimeoutMs),
    // Node.js applies the longer of the two timeouts to the whole request, and this one defaults to 60 s.
    headersTimeout: limits.requestTimeoutMs,
  };
  const app = fastify({
    bodyLimit: maxBodyBytes(options.config.limits),
    requestTimeout: limits.requestTimeoutMs,
    http: timeouts,
    ...httpsOptions(certificates, timeouts),
    // Event names are the longest parameters. A character can take two UTF-16 units.
    routerOptions: { maxParamLength: 2 * STEP_LIMITS.nameLength },
    forceCloseConnections: "idle",
    // Requests that arrive before the connection closes get a normal response.
    return503OnClosing: false,
    logger: false,
    clientErrorHandler: respondToClientError,
    frameworkErrors: (error, request, reply) => {
      respondWithError(error, request, reply, options.logger);
    },
  });
  // By default, Node.js silently drops headers after the 1,000th. Their total size is limited separately.
  app.server.maxHeadersCount = 0;
  const requiresCertificate = requiresClientCertificate(config);
  const isSecure = certificates?.tlsOptions !== undefined;
  const cookie = new SessionCookie(config.mesh, isSecure);
  addSafeHeaders(app, isSecure);
  const rejectionOfPage = webPageCheck(config, !isSecure && access?.tokens === undefined);
  app.addHook("onRequest", (request, _reply, done) => {
    const reason = rejectionOfPage(request);
    done(reason === undefined ? undefined : new HttpProblem(403, "forbidden", reason));
  });
  authorizeRequests(app, { ...access, mesh: config.mesh, requiresCertificate, cookie });
  app.addHook("onRequest", requireUtf8Query);
  app.addHook("onRequest", dropContentTypeWithoutBody);
  if (options.config.gateway.readOnly) app.addHook("onRequest", rejectWrites);
  app.removeAllContentTypeParsers();
  addBodyParser(app, ["application/json"], readBody);
  limitBodies(app, { maxBytes, ...limits });
  limitResponses(app, { maxBytes, ...limits });
  discardUnreadBodies(app);
  app.addHook("onSend", (_request, reply, payload, done) => {
    // A keep-alive connection would delay shutdown.
    if (options.stopping.aborted) reply.header("connection", "close");
    done(null, payload);
  });
  const methods = new MethodTable();
  app.addHook("onRoute", ({ url, method }) => {
    // Static files are not calls.
    if (!url.endsWith("*")) methods.add(url, [method].flat());
  });
  app.setErrorHandler((error, request, reply) => {
    respondWithError(error, request, reply, options.logger);
  });
  app.setNotFoundHandler((request, reply) => {
    respondWithError(notFound(request, methods), request, reply, options.logger);
  });
  const metricsText = measureRequests(app, () => certificates?.expiresAtMs);
  const machine = machineReadinessOf(options);
  const localCalls = new IdempotentCalls();
  const streamBudget = new StreamBudget(maxBytes, limits.stallMs);
  const meshOf = createMeshResolver(mesh);
  const context = { ...options, meshOf, machine, localCalls, streamBudget };
  dashboardRoutes(app, methods);
  sessionRoutes(app, { tokens: access?.tokens, mesh, cookie, lifetimeMs: config.access.sessionMs });
  for (const name of Object.keys(ENDPOINTS) as RoutedName[]) {
    addEndpoint(app, name, ENDPOINTS[name], context);
  }
  taskBatchRoutes(app, context);
  eventRoutes(app, context);
  streamRoutes(app, context);
  overviewRoutes(app, context);
  metricsRoutes(app, context, metricsText);
  referenceRoutes(app);
  return app;
}

/** An HTTPS server has the full HTTP server interface, so the rest of the gateway need not distinguish them. */
function httpsOptions(certificates: GatewayCertificates | undefined, timeouts: object): object {
  const tlsOptions = certificates?.tlsOptions;
  return tlsOptions === undefined ? {} : { https: { ...timeouts, ...tlsOptions } };
}

/** Many libraries send Content-Type without a body. */
function dropContentTypeWithoutBody(
  { raw }: FastifyRequest,
  _reply: FastifyReply,
  done: () => void,
) {
  const { "content-length": length = "0", "transfer-encoding": encoding } = raw.headers;
  if (length === "0" && encoding === undefined) delete raw.headers["content-type"];
  done();
}

function rejectWrites(
  request: FastifyRequest,
  _reply: FastifyReply,
  done: (error?: Error) => void,
) {
  const isLogin = request.routeOptions.url === "/session";
  const isRead = request.method === "GET" || request.method === "HEAD" || request.is404 || isLogin;
  const detail = "this gateway is read-only (gateway.readOnly): use another one";
  done(isRead ? undefined : new HttpProblem(403, "read_only", detail));
}

function notFound(request: FastifyRequest, methods: MethodTable): HttpProblem {
  const path = pathOf(request);
  const allow = methods.allowedMethods(path);
  if (allow.length === 0) {
    return new HttpProblem(404, "unknown_route", `there is no ${path}; GET / lists the routes`);
  }
  const detail = `${path} supports ${allow.join(", ")}, not ${request.method}`;
  return new HttpProblem(405, "method_not_allowed", detail, { allow });
}

function respondWithError(
  error: unknown,
  request: FastifyRequest,
  reply: FastifyReply,
  logger: Logger,
): void {
  const problem = toProblem(error, request.routeOptions.bodyLimit);
  if (problem.status === 500) {
    const route = `${request.method} ${pathOf(request)}`;
    logger.error({ [logField.error]: error, [logField.route]: route }, "a request failed");
  }
  const retryAfter = retryAfterSeconds(problem);
  if (retryAfter !== undefined) reply.header("retry-after", String(retryAfter));
  if (problem.options.allow !== undefined) reply.header("allow", problem.options.allow.join(", "));
  reply
    .code(problem.status)
    .header("content-type", PROBLEM_CONTENT_TYPE)
    .send(JSON.stringify(problemBody(problem, pathPrefix(request) + pathOf(request))));
}

function pathOf(request: FastifyRequest): string {
  const end = request.url.indexOf("?");
  return end < 0 ? request.url : request.url.slice(0, end);
}
