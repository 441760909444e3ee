import { connectivityState } from "@grpc/grpc-js";
import { expect, onTestFinished, test, vi } from "vitest";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";

test("a channel that is opened after its pool was closed does not stay open", () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const pool = new ClientPool();
  pool.close();
  const channel = pool.clientsFor("127.0.0.1:1").tasks.getChannel();
  expect(channel.getConnectivityState(false)).toBe(connectivityState.IDLE);

  vi.advanceTimersByTime(10_000);

  expect(channel.getConnectivityState(false)).toBe(connectivityState.SHUTDOWN);
});

test("a discarded channel is replaced, at most once per second", () => {
  vi.useFakeTimers();
  const pool = new ClientPool();
  onTestFinished(() => {
    pool.close();
    vi.useRealTimers();
  });
  const first = pool.clientsFor("127.0.0.1:1");
  vi.advanceTimersByTime(1_000);

  pool.discard("127.0.0.1:1");
  const second = pool.clientsFor("127.0.0.1:1");
  pool.discard("127.0.0.1:1");

  expect(first.tasks.getChannel().getConnectivityState(false)).toBe(connectivityState.SHUTDOWN);
  expect(second).not.toBe(first);
  expect(pool.clientsFor("127.0.0.1:1")).toBe(second);
});
