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
