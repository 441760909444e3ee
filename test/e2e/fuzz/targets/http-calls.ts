// Fuzzes every gateway route with corrupted paths, parameters, headers and bodies, and with bytes that are not
// HTTP. Each call must succeed or return a problem document, never an internal error.
import { once } from "node:events";
import { connect } from "node:net";
import { openApi } from "../../../../src/gateway/openapi/document.js";
import type { OpenApi, Operation } from "../../../support/gateway/openapi/open-api.js";
import { PROBLEM_CONTENT_TYPE } from "../../../../src/gateway/http/problem.js";
import type { Prng } from "../../../simulation/raft/prng.js";
import {
  base64,
  edgeCaseText,
  corruptValue,
  corruptBytes,
  corruptText,
} from "../edge-case-values.js";
import { type FuzzTarget, MishandledInput, type OpenTarget } from "../target.js";

const TIMEOUT_MS = 10_000;
const IDLE_TIMEOUT_MS = 100;
/** These would legitimately take down the single-node mesh under test, or stall its Redis on a slow disk. */
const DISRUPTIVE_ROUTES = /drain|chaos|compact/;
/** These parameters make a call wait. */
const BLOCKING_PARAMETERS = ["wait", "timeout"];

interface Call {
  readonly method: string;
  readonly path: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: string;
}

type Input = Call | { readonly raw: string };

export const httpCalls: FuzzTarget = {
  name: "http",
  about: "every gateway route, and bytes that are not HTTP",
  open: async (): Promise<OpenTarget<Input>> => {
    const { startMesh } = await import("../../../support/start-mesh.js");
    const mesh = await startMesh({ nodes: 1 });
    const { port } = new URL(mesh.http.url);
    const calls = Object.entries(((await openApi()) as OpenApi).paths).flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, operation]) => ({ path, method, operation })),
    );
    const harmless = calls.filter(({ path }) => !DISRUPTIVE_ROUTES.test(path));
    return {
      parallel: 16,
      generate: (prng) => {
        if (prng.chance(0.05))
          return { raw: base64(corruptBytes(prng, Buffer.from(VALID_REQUEST))) };
        const { path, method, operation } = prng.pick(harmless) ?? { path: "/", method: "get" };
        return callOf(prng, method.toUpperCase(), path, operation);
      },
      attempt: (input) =>
        "raw" in input
          ? sendRaw(Number(port), Buffer.from(input.raw, "base64"))
          : call(mesh.http.url, input),
      close: () => mesh.close(),
    };
  },
};

const VALID_REQUEST =
  "POST /tasks HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n" +
  'Content-Length: 18\r\nExpect: 100-continue\r\n\r\n{"type":"process"}';

function callOf(prng: Prng, method: string, pattern: string, operation?: Operation): Call {
  const { parameters = [], requestBody } = operation ?? {};
  const text = (): string => encodeURIComponent(edgeCaseText(prng).toWellFormed().slice(0, 2_000));
  const path = pattern.replace(/\{\w+\}/g, () => (prng.chance(0.5) ? ID : text()));
  const query = parameters
    .filter(
      (one) => one.in === "query" && !BLOCKING_PARAMETERS.includes(one.name) && prng.chance(0.3),
    )
    .map(({ name, example = 10 }) => {
      return `${name}=${prng.chance(0.5) ? encodeURIComponent(String(example)) : text()}`;
    });
  const headers: Record<string, string> = {};
  if (prng.chance(0.2)) headers["idempotency-key"] = text().slice(0, 300);
  if (prng.chance(0.1)) headers["traceparent"] = text().slice(0, 100);
  const call = { method, path: `${path}?${query.join("&")}`, headers };
  const [media] = Object.values(requestBody?.content ?? {});
  if (media === undefined) return call;
  headers["content-type"] = prng.chance(0.95) ? "application/json" : text().slice(0, 50);
  const examples = Object.values(media.examples ?? {}).map(({ value }) => value);
  const example = media.example ?? prng.pick(examples);
  const body = JSON.stringify(prng.chance(0.8) ? corruptValue(prng, example) : example);
  return { ...call, body: prng.chance(0.1) ? corruptText(prng, body) : body };
}

const ID = "01JD3V7Z8Q4W2N6T5R9XKBMCFA";

async function call(url: string, { method, path, headers, body }: Call): Promise<void> {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(url + path, { method, headers, body: body ?? null, signal });
  if (response.headers.get("content-type")?.startsWith("text/event-stream") === true) {
    await response.body?.cancel();
    return;
  }
  const text = await response.text();
  const isHealthReport = response.status === 503 && path.startsWith("/health?");
  if (response.status < 400 || isHealthReport) return;
  const isProblem = response.headers.get("content-type") === PROBLEM_CONTENT_TYPE;
  if (response.status === 500 || !isProblem)
    throw new MishandledInput(`${response.status}: ${text}`);
}

/** The gateway may respond, disconnect or wait for more bytes. Later calls show that it is still alive. */
async function sendRaw(port: number, bytes: Uint8Array): Promise<void> {
  const socket = connect(port, "127.0.0.1");
  socket.on("error", () => undefined);
  socket.setTimeout(IDLE_TIMEOUT_MS, () => socket.destroy());
  socket.on("data", () => socket.destroy());
  socket.write(bytes);
  await once(socket, "close");
}
