// A document service for many tenants: its web server, and the workflow that fans out to the Python worker.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { json } from "node:stream/consumers";
import { connect, type DeadTask, UnavailableError } from "taskmesh/client";
import { createWorker, type Handler, workflow } from "taskmesh/worker";

const PLANS = new Map([
  ["free", { concurrency: null, weight: null }],
  ["pro", { concurrency: 30, weight: 4 }],
]);
const PAGE = readFileSync(new URL("page.html", import.meta.url));

const client = await connect();
await client.limits.set("llm", { rate: { count: 2_000, perMs: 1_000 }, concurrency: 200 });
await client.queues.limit("pages", { perKey: { concurrency: 2 } });

const document = workflow(async ({ data }, ctx) => {
  const pages = data as string[];
  // Children inherit the tenant's key.
  const submitPage = (text: string, number: number) => {
    const options = { key: String(number), onParentFailure: "cancel" } as const;
    const uses = { llm: text.split(" ").length };
    return Promise.all([
      ctx.submit("summarize", { number, text }, { ...options, uses }),
      ctx.submit("embed", text, options),
    ]);
  };
  await Promise.all(pages.map(submitPage));
  const children = await ctx.waitForChildren({ failFast: true });
  if (children.completed < children.total) throw new Error("a page has failed");
  return { pages: pages.length };
});
const alert: Handler = ({ data }) => {
  const { concurrencyKey, error } = data as DeadTask;
  console.log(`${concurrencyKey}: ${error.message}`);
};
await createWorker({ handlers: { document, alert } }).start();

async function changePlan(tenant: string, plan: string): Promise<unknown> {
  if (plan === "suspended") return client.keys.pause(tenant);
  if (!PLANS.has(plan)) throw new Error("plan must be free, pro or suspended");
  await client.keys.limit(tenant, { queue: "pages", ...PLANS.get(plan) });
  return client.keys.resume(tenant);
}

async function addDocument(tenant: string, pages: string[]): Promise<unknown> {
  const options = { concurrencyKey: tenant, maxAttempts: 1, onDead: "alert" };
  const { id } = await client.submit("document", pages, options);
  return { url: `/${encodeURIComponent(tenant)}/documents/${id}` };
}

async function sendEvents(tenant: string, id: string, url: URL, response: ServerResponse) {
  const closed = new AbortController();
  const { signal } = closed;
  response.on("close", () => closed.abort());
  if ((await client.get(id)).concurrencyKey !== tenant) throw new Error("no such document");
  response.writeHead(200, { "content-type": "text/event-stream" }).flushHeaders();
  const lastId = response.req.headersDistinct["last-event-id"]?.[0];
  const after = lastId || url.searchParams.get("after") || undefined;
  // Proxies close a connection that is silent.
  using _heartbeat = setInterval(() => response.write(": alive\n\n"), 15_000);
  for await (const item of client.stream(id, { after, descendants: true, signal })) {
    const hasRoom = response.write(`id: ${item.cursor}\ndata: ${JSON.stringify(item)}\n\n`);
    if (!hasRoom) await once(response, "drain", { signal });
  }
  response.end("event: end\ndata:\n\n");
}

// A real service takes the tenant from the session, not from the path.
async function serve(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
  const url = new URL(String(request.url), "http://localhost");
  const [, tenant = "", resource, id = "", events] = url.pathname
    .split("/")
    .map(decodeURIComponent);
  const reply = (body: unknown) => response.end(JSON.stringify(body));
  if (events) return sendEvents(tenant, id, url, response);
  if (id) return response.setHeader("content-type", "text/html").end(PAGE);
  if (request.method === "DELETE") return reply(await client.keys.remove(tenant));
  const { plan, pages } = (await json(request)) as { plan: string; pages: string[] };
  return reply(await (resource === "plan" ? changePlan(tenant, plan) : addDocument(tenant, pages)));
}

createServer((request, response) => {
  serve(request, response).catch((error: unknown) => {
    if (response.headersSent) response.end();
    else response.writeHead(error instanceof UnavailableError ? 503 : 400).end(String(error));
  });
}).listen(Number(process.env["PORT"] ?? 3000), "127.0.0.1", () => console.log("listening"));
