// A document service for many tenants: its web server, and the workflow that fans out to the Python worker.
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { connect } from "taskmesh/client";
import { createWorker, workflow } from "taskmesh/worker";

const PLANS = { free: { concurrency: null, weight: null }, pro: { concurrency: 30, weight: 4 } };
const PAGE = readFileSync(new URL("page.html", import.meta.url));

const client = await connect();
await client.limits.set("llm", { rate: { count: 2_000, perMs: 1_000 }, concurrency: 200 });
await client.queues.limit("pages", { perKey: { concurrency: 2 } });

const document = workflow(async ({ data: { pages } }, ctx) => {
  // Children inherit the tenant's key.
  const submitPage = (text, number) => {
    const options = { key: String(number), onParentFailure: "cancel" };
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
const alert = ({ data }) => console.log(`${data.concurrencyKey}: ${data.error.message}`);
await createWorker({ handlers: { document, alert } }).start();

async function changePlan(tenant, plan) {
  if (plan === "suspended") return client.keys.pause(tenant);
  if (!Object.hasOwn(PLANS, plan)) throw new Error("plan must be free, pro or suspended");
  await client.keys.limit(tenant, { queue: "pages", ...PLANS[plan] });
  return client.keys.resume(tenant);
}

async function addDocument(tenant, pages) {
  const options = { concurrencyKey: tenant, maxAttempts: 1, onDead: "alert" };
  const { id } = await client.submit("document", { pages }, options);
  return { url: `/${encodeURIComponent(tenant)}/documents/${id}` };
}

async function sendEvents(tenant, id, request, response) {
  if ((await client.get(id)).concurrencyKey !== tenant) throw new Error("no such document");
  const closed = new AbortController();
  response.on("close", () => closed.abort());
  response.writeHead(200, { "content-type": "text/event-stream" });
  const after = request.headers["last-event-id"];
  for await (const item of client.stream(id, { after, descendants: true, signal: closed.signal }))
    response.write(`id: ${item.cursor}\ndata: ${JSON.stringify(item)}\n\n`);
  response.end("event: end\ndata:\n\n");
}

// A real service takes the tenant from the session, not from the path.
async function serve(request, response) {
  const [, tenant, resource, id, events] = request.url.split("/").map(decodeURIComponent);
  const reply = (body) => response.end(JSON.stringify(body));
  if (events) return sendEvents(tenant, id, request, response);
  if (id) return response.setHeader("content-type", "text/html").end(PAGE);
  if (request.method === "DELETE") return reply(await client.keys.remove(tenant));
  const { plan, pages } = await json(request);
  return reply(await (resource === "plan" ? changePlan(tenant, plan) : addDocument(tenant, pages)));
}

createServer((request, response) => {
  serve(request, response).catch((error) => {
    if (response.headersSent) response.end();
    else response.writeHead(400).end(error.message);
  });
}).listen(process.env.PORT ?? 3000, "127.0.0.1", () => console.log("listening"));
