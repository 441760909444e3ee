// Tests the choice between a stream and unary calls, and the access checks of streamed calls.
import { Client } from "@grpc/grpc-js";
import { expect, onTestFinished, test, vi } from "vitest";
import { QueueError } from "../../../src/contract/errors.js";
import type { AppendTaskLogRequest } from "../../../src/gen/mesh/v1/task_log.js";
import { TaskServiceService } from "../../../src/gen/mesh/v1/task_service.js";
import type { CallGateOptions } from "../../../src/node/api/server/call-gate.js";
import { callerScopeOf } from "../../../src/node/api/server/caller-scope.js";
import { carrierHandler } from "../../../src/node/api/server/carried-calls.js";
import { createGrpcServer } from "../../../src/node/api/server/server.js";
import { unaryHandler, type UnaryMethod } from "../../../src/node/api/server/unary-call.js";
import { MAX_CALLS_IN_FLIGHT } from "../../../src/rpc/transport/call-stream.js";
import { ClientPool } from "../../../src/rpc/transport/client-pool.js";
import { FrequentCalls } from "../../../src/rpc/transport/frequent-calls.js";
import { problemOf } from "../../../src/rpc/transport/status.js";
import type { AuditedCall, AuditLog } from "../../../src/security/access/audit-log.js";
import { KnownTokens } from "../../../src/security/access/known-tokens.js";
import { CallRateLimiter } from "../../../src/security/access/rate-limits.js";
import { withToken } from "../../../src/security/access/token-credentials.js";
import { updateTokenFile } from "../../../src/security/access/token-file.js";
import { call, failureOf, RecordingLog } from "../../support/node/api/support.js";
import { TestTokens } from "../../support/tokens.js";

interface Options {
  readonly handler?: UnaryMethod<AppendTaskLogRequest, { count: number }>;
  readonly gate?: Partial<CallGateOptions>;
  readonly token?: string;
}

const log = new RecordingLog();

async function start({
  handler = ({ id }) => Promise.resolve({ count: id.length }),
  gate,
  token,
}: Options = {}) {
  // A stall of the machine must not make calls infrequent or a stream idle.
  vi.useFakeTimers({ toFake: ["performance", "setTimeout", "clearTimeout"] });
  const implementation = {
    appendTaskLog: unaryHandler(handler, log),
    streamLogAppends: carrierHandler(handler, log),
  };
  const server = await createGrpcServer({
    ...{
      host: "127.0.0.1",
      port: 0,
      services: [{ definition: TaskServiceService, implementation }],
    },
    gate: {
      ...{
        mesh: "test",
        certified: false,
        hidesPayloads: false,
        tokens: undefined,
        audit: undefined,
      },
      rateLimiter: new CallRateLimiter(undefined),
      ...gate,
    },
  });
  const pool = new ClientPool({
    credentials: token === undefined ? undefined : withToken(undefined, { token: () => token }),
  });
  const sender = new FrequentCalls(pool.clientsFor(server.address).tasks, "streamLogAppends");
  const unary = vi.spyOn(Client.prototype, "makeUnaryRequest");
  const streams = vi.spyOn(Client.prototype, "makeBidiStreamRequest");
  onTestFinished(async () => {
    vi.useRealTimers().restoreAllMocks();
    pool.close();
    await server.close(0);
  });
  return {
    append: (id: string) => call(sender.call, { id, messages: [] }),
    opened: () => ({ unary: unary.mock.calls.length, streams: streams.mock.calls.length }),
    streams,
  };
}

test("calls 0.7 s apart share a stream, and a lone or large call is unary", async () => {
  const { append, opened } = await start();
  for (const id of ["a", "bb", "ccc", "dddd"]) {
    expect(await append(id)).toEqual({ count: id.length });
    vi.advanceTimersByTime(700);
  }
  expect(opened()).toEqual({ unary: 1, streams: 1 });

  expect(await append("x".repeat(100_000))).toEqual({ count: 100_000 });
  expect(opened()).toEqual({ unary: 2, streams: 1 });
});

test("an idle stream does not keep the process alive", async () => {
  const { append } = await start();
  const sockets = () =>
    process.getActiveResourcesInfo().filter((name) => name === "TCPSocketWrap").length;
  for (const id of ["a", "b", "c"]) await append(id);

  const pending = append("d");
  const whilePending = sockets();
  await pending;

  expect(sockets()).toBe(whilePending - 1);
});

test("a call does not wait behind slow ones", async () => {
  const { append } = await start({
    handler: ({ id }) =>
      id === "slow" ? new Promise(() => undefined) : Promise.resolve({ count: 1 }),
  });
  await append("first");
  for (let n = 0; n < MAX_CALLS_IN_FLIGHT; n += 1) void append("slow").catch(() => undefined);

  await expect(append("quick")).resolves.toEqual({ count: 1 });
});

test("each streamed call is audited with its target, and a rejected one is not resent", async () => {
  const audited: string[] = [];
  const write = ({ target, outcome }: AuditedCall) => void audited.push(`${target} ${outcome}`);
  const { append, opened } = await start({
    handler: ({ id }) =>
      id === "b"
        ? Promise.reject(new QueueError("forbidden", "not in scope"))
        : Promise.resolve({ count: 0 }),
    gate: { audit: { write } as unknown as AuditLog },
  });

  await append("a");
  expect(problemOf(await failureOf(append("b")))?.code).toBe("forbidden");
  await append("c");

  expect(audited).toEqual(["a OK", "b PERMISSION_DENIED", "c OK"]);
  expect(opened()).toEqual({ unary: 1, streams: 1 });
});

test("calls on an open stream get their token's current scope", async () => {
  const file = new TestTokens();
  const token = file.add("app", "operate");
  file.add("scoped", "operate:mail");
  const tokens = new KnownTokens({ file: file.file, log: { ...console, info: () => undefined } });
  onTestFinished(() => {
    tokens.close();
    file.remove();
  });
  const { append, streams } = await start({
    handler: (_, { metadata }) =>
      Promise.resolve({ count: callerScopeOf(metadata) === undefined ? 0 : 1 }),
    gate: { tokens },
    token,
  });
  await append("a");
  expect(await append("b")).toEqual({ count: 0 });

  updateTokenFile(file.file, (all) =>
    all.map((one) => ({ ...one, grants: all.at(-1)?.grants ?? [] })),
  );
  tokens.check();

  expect(await append("c")).toEqual({ count: 1 });
  expect(streams).toHaveBeenCalledOnce();
});
