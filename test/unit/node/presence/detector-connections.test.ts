import { expect, onTestFinished, test, vi } from "vitest";
import { startCrashDetection } from "../../../../src/node/assembly/node-presence.js";
import { ClientPool } from "../../../../src/rpc/transport/client-pool.js";

type Arguments = Parameters<typeof startCrashDetection>;

test("the crash detector does not use a closed pool, which would drop its connections", async () => {
  const closed = vi.spyOn(ClientPool.prototype, "close");
  const used = vi.spyOn(ClientPool.prototype, "clientsFor").mockReturnValue({
    presence: {
      inquire: (...args: unknown[]) => {
        const respond = args.at(-1) as (error: null, response: object) => void;
        setImmediate(respond, null, { testimonies: [] });
        return { cancel: () => undefined };
      },
    },
  } as never);
  const membership = { voters: [{ id: "n1" }], outgoing: [], learners: [] };
  let changeLeadership = (): void => undefined;
  const consensus = {
    raft: { status: () => ({ membership }) },
    machine: { table: { nodes: () => ["n2"] } },
    addressOf: () => "127.0.0.1:1",
    leadership: {
      leader: { workers: { get: () => undefined, silentForMs: () => 0 } },
      leadership: () => ({ kind: "unknown" }),
      onChange: (listener: () => void) => {
        changeLeadership = listener;
        return () => undefined;
      },
    },
  };
  const parts = {
    config: { worker: { fastTakeover: true } },
    clocks: { monotonicMs: () => performance.now() },
  };
  const rest = { onWake: () => undefined };
  onTestFinished(startCrashDetection(...([parts, consensus, {}, rest] as unknown as Arguments)));
  onTestFinished(() => void vi.restoreAllMocks());

  changeLeadership();
  changeLeadership();

  await vi.waitFor(() => expect(used).toHaveBeenCalled());
  expect(closed).toHaveBeenCalled();
  expect(closed.mock.contexts).not.toContain(used.mock.contexts[0]);
});
