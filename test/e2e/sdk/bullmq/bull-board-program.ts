// Uses bull-board's API as its web page does. Its handlers are called directly, without an HTTP server.
import { createBullBoard } from "@bull-board/api";
import { BullMQAdapter } from "@bull-board/api/bullMQAdapter";
import type {
  AppControllerRoute,
  BullBoardQueues,
  IServerAdapter,
} from "@bull-board/api/typings/app";
import { HOUR_MS, type TestQueue, waitForCounts } from "./application.js";
import type { Program } from "./program.js";

/** Keys whose values differ between runs: times and stack traces. */
const VOLATILE_KEYS = /^(timestamp|processedOn|finishedOn|stacktrace|delay)$/;

interface Request {
  readonly params?: Readonly<Record<string, string>>;
  readonly query?: Readonly<Record<string, string>>;
  readonly body?: Readonly<Record<string, unknown>>;
}

/** Returns a function that takes a route, such as `get /api/queues`, and returns the response. */
export function createBoardClient(
  queue: TestQueue,
): (route: string, request?: Request) => Promise<unknown> {
  let queues: BullBoardQueues;
  let routes: AppControllerRoute[] = [];
  const serverAdapter: IServerAdapter = {
    setQueues: (value) => ((queues = value), serverAdapter),
    setApiRoutes: (value) => ((routes = value), serverAdapter),
    setViewsPath: () => serverAdapter,
    setStaticPath: () => serverAdapter,
    setEntryRoute: () => serverAdapter,
    setErrorHandler: () => serverAdapter,
    setUIConfig: () => serverAdapter,
  };
  createBullBoard({
    queues: [new BullMQAdapter(queue)],
    serverAdapter,
    options: { validateResponses: true },
  });
  return async (name, { params, query = {}, body = {} } = {}) => {
    const found = routes.find(({ method, route }) => `${String(method)} ${String(route)}` === name);
    if (found === undefined) throw new Error(`bull-board has no route ${name}`);
    const request = { queues, uiConfig: {}, headers: {}, query, body };
    const response = await found.handler({
      ...request,
      params: { queueName: queue.name, ...params },
    });
    if ((response.status ?? 200) >= 400) throw new Error(`${name}: ${JSON.stringify(response)}`);
    return JSON.parse(JSON.stringify(response.body), (key, value: unknown) =>
      VOLATILE_KEYS.test(key) ? undefined : value,
    ) as unknown;
  };
}

export const BULL_BOARD_PROGRAM: Program = {
  title: "bull-board shows, adds, retries, promotes and cleans jobs",
  async run(app) {
    const queue = app.queue();
    const call = createBoardClient(queue);
    const [queueRoute, firstJob] = ["/api/queues/:queueName", { params: { jobId: "1" } }];
    await call(`post ${queueRoute}/add`, {
      body: { name: "resize", data: { width: 0 }, options: {} },
    });
    await queue.add("later", { width: 1 }, { delay: HOUR_MS });
    app.worker(async (job) => {
      await job.log(JSON.stringify(job.data));
      if ((job.data as { width: number }).width === 0) throw new Error("width is 0");
    });
    await waitForCounts(queue, { failed: 1 });
    const overview = await call("get /api/queues", {
      query: { activeQueue: app.name, status: "failed" },
    });
    await call(`patch ${queueRoute}/:jobId/update-data`, {
      ...firstJob,
      body: { jobData: { width: 8 } },
    });
    await call(`put ${queueRoute}/:jobId/retry`, firstJob);
    await call(`put ${queueRoute}/promote`);
    await waitForCounts(queue, { completed: 2 });
    const job = await call(`get ${queueRoute}/:jobId`, firstJob);
    const logs = await call(`get ${queueRoute}/:jobId/logs`, firstJob);
    const flow = await call(`get ${queueRoute}/:jobId/flow`, firstJob);
    const rateLimit = await call(`get ${queueRoute}/rate-limit`);
    await call(`put ${queueRoute}/:jobId/clean`, firstJob);
    await call(`put ${queueRoute}/pause`);
    return { overview, job, logs, flow, rateLimit, last: await call("get /api/queues") };
  },
  expected: {
    overview: {
      queues: [{ counts: { failed: 1, delayed: 1 }, jobs: [{ failedReason: "width is 0" }] }],
    },
    job: { status: "completed" },
    logs: ['{"width":0}', '{"width":8}'],
    last: { queues: [{ isPaused: true, counts: { completed: 1 } }] },
  },
};
