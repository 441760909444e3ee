// Tests that `taskmesh bench` counts acknowledged tasks and waits until all have finished.
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { buildCli, cli } from "../../support/built-cli.js";

const counts = { scheduled: 0, pending: 0, running: 0, completed: 5, dead: 1, cancelled: 0 };

let server: Server;
let url: string;
/** The numbers of acknowledged and finished tasks. */
let accepted = 0;
let finished = 0;
/** Decides how the gateway handles a submission. */
let decideOutcome: (n: number) => "taken" | "refused" | "dies" = () => "taken";
let deadCount = 0;
let wasIndexQueried = false;

beforeAll(async () => {
  buildCli();
  server = createServer((request, response) => {
    const send = (status: number, body: unknown): void => {
      response.writeHead(status, { "content-type": "application/json" });
      response.end(JSON.stringify(body));
    };
    switch (`${request.method} ${request.url}`) {
      case "GET /queues/bench":
        // Each poll finishes more tasks.
        finished = Math.min(accepted, wasIndexQueried ? finished + 10 : finished);
        send(200, {
          counts: {
            ...counts,
            pending: accepted - finished,
            completed: 5 + finished,
            dead: 1 + deadCount,
          },
        });
        break;
      case "GET /queues/busy":
        send(200, { counts: { ...counts, running: 1 } });
        break;
      case "GET /cluster":
        wasIndexQueried = true;
        send(200, { redisAppliedIndex: accepted });
        break;
      case "POST /tasks": {
        const outcome = decideOutcome(accepted);
        if (outcome === "refused") {
          send(503, { title: "Service Unavailable", detail: "no leader", code: "no_leader" });
          decideOutcome = () => "taken";
          break;
        }
        accepted += 1;
        if (outcome === "dies") deadCount += 1;
        send(201, { id: `t${accepted}`, durability: { level: "quorum", index: accepted } });
        break;
      }
      default:
        send(404, {});
    }
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const address = server.address();
  url = `http://127.0.0.1:${typeof address === "object" ? address?.port : ""}`;
}, 120_000);
afterAll(() => server.close());
beforeEach(() => {
  accepted = finished = deadCount = 0;
  wasIndexQueried = false;
  decideOutcome = () => "taken";
});

const bench = (...extraArgs: string[]) =>
  cli(["bench", "--tasks", "40", "--clients", "4", "--json", "--url", url, ...extraArgs]);

test("reports acknowledged and completed counts once all tasks have finished", async () => {
  const { code, stdout, stderr } = await bench();

  expect([code, stderr]).toEqual([0, ""]);
  expect(JSON.parse(stdout)).toMatchObject({ acknowledged: 40, refused: 0, completed: 40 });
  expect(Object.keys(JSON.parse(stdout) as object)).toEqual([
    ...["tasks", "clients", "batch", "acknowledged", "refused", "completed"],
    ...["acknowledgedPerSecond", "completedPerSecond", "answerMedianMs", "answer99Ms"],
  ]);
  expect([accepted, finished]).toEqual([40, 40]);
});

test("fails if tasks are rejected, and reports the first reason", async () => {
  decideOutcome = (n) => (n >= 7 ? "refused" : "taken");

  const { code, stdout, stderr } = await bench();

  expect(code).toBe(1);
  expect(JSON.parse(stdout)).toMatchObject({ acknowledged: 39, refused: 1, completed: 39 });
  expect(stderr).toContain("1 tasks were rejected: Service Unavailable: no leader");
});

test("fails if tasks do not complete", async () => {
  decideOutcome = (n) => (n < 3 ? "dies" : "taken");

  const { code, stderr } = await bench();

  expect([code, stderr]).toEqual([1, "taskmesh: 3 tasks did not complete\n"]);
});

test("rejects a queue that has other unfinished tasks", async () => {
  const { code, stderr } = await bench("--queue", "busy");

  expect([code, accepted]).toEqual([2, 0]);
  expect(stderr).toContain("choose another with --queue");
});
