// Keeps loopback traffic away from proxies in libraries that take no option for it: the OTLP gRPC
// exporter, and `fetch` under NODE_USE_ENV_PROXY.

const PROXY_VARIABLES = ["http_proxy", "https_proxy", "grpc_proxy", "HTTP_PROXY", "HTTPS_PROXY"];
const LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "::1"];

/** Adds the loopback hosts to the no-proxy lists of `env`, if it names a proxy. */
export function exemptLoopback(env: NodeJS.ProcessEnv): void {
  if (!PROXY_VARIABLES.some((name) => env[name])) return;
  env["no_proxy"] = withLoopback(env["no_proxy"] || env["NO_PROXY"] || "");
  // gRPC reads this list instead of no_proxy when it is set.
  if (env["no_grpc_proxy"]) env["no_grpc_proxy"] = withLoopback(env["no_grpc_proxy"]);
}

function withLoopback(list: string): string {
  // The wildcard is only recognized on its own.
  if (list === "*") return list;
  const hosts = list.split(",").filter((host) => host !== "");
  return [...new Set([...hosts, ...LOOPBACK_HOSTS])].join(",");
}
