// The HTTP reference at /docs: Swagger UI over the gateway's OpenAPI document. The files come from
// @fastify/swagger-ui because swagger-ui-dist depends on an install script that reports telemetry.
import bundleUrl from "@fastify/swagger-ui/static/swagger-ui-bundle.js?url";

declare const SwaggerUIBundle: (options: object) => void;

interface Operation {
  description?: string;
  readonly requestBody?: Body;
  readonly responses: Record<string, Body>;
}

interface Body {
  readonly content?: Record<string, { readonly examples?: Record<string, { value: unknown }> }>;
}

// Derived from the page's own address, so it is correct under any path prefix.
const gateway = new URL(".", location.href).href.slice(0, -1);
const loaded = new Promise((onload, onerror) => {
  document.head.append(
    Object.assign(document.createElement("script"), { src: bundleUrl, onload, onerror }),
  );
});
const response = await fetch("openapi.json");
const spec = (await response.json()) as { paths: Record<string, Record<string, Operation>> };

for (const [path, methods] of Object.entries(spec.paths)) {
  for (const [method, operation] of Object.entries(methods)) {
    const command = curlCommand(method.toUpperCase(), path, operation);
    operation.description = `${operation.description ?? ""}\n\n~~~\n${command}\n~~~`;
  }
}

/** Swagger UI shows a command only after it has sent the request. */
function curlCommand(method: string, path: string, { requestBody }: Operation): string {
  const command = `curl -s${method === "GET" ? "" : ` -X ${method}`} ${gateway}${path}`;
  const [example] = Object.values(requestBody?.content?.["application/json"]?.examples ?? {});
  if (example === undefined) return command;
  const body = JSON.stringify(example.value).replaceAll("'", "'\\''");
  return `${command} -H 'content-type: application/json' -d '${body}'`;
}

/** "Try it out" waits for the whole response, so it would hang on an event stream. */
const allowTryItOutFor =
  () =>
  (_state: unknown, path: string, method: string): boolean =>
    spec.paths[path]?.[method]?.responses["200"]?.content?.["text/event-stream"] === undefined;

const isDark = matchMedia("(prefers-color-scheme: dark)").matches;
document.documentElement.classList.toggle("dark-mode", isDark);
await loaded;
SwaggerUIBundle({
  dom_id: "#reference",
  spec: { ...spec, servers: [{ url: gateway }] },
  deepLinking: true,
  // The default sends the document's URL to a public validator.
  validatorUrl: null,
  plugins: [{ statePlugins: { spec: { wrapSelectors: { allowTryItOutFor } } } }],
});
