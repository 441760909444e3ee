import { type ChannelInterface, connectivityState } from "@grpc/grpc-js";
import { expect, test } from "vitest";
import { waitForConnection } from "../../../../src/rpc/transport/client-pool.js";

const { IDLE, CONNECTING, READY, TRANSIENT_FAILURE, SHUTDOWN } = connectivityState;

/** A peer whose channel goes through these states in order. The deadline expires in the last one. */
function peerWithStates(...states: connectivityState[]) {
  let at = 0;
  const channel: Pick<ChannelInterface, "getConnectivityState" | "watchConnectivityState"> = {
    getConnectivityState: () => states[at] ?? SHUTDOWN,
    watchConnectivityState: (_state, _deadline, callback) => {
      at += 1;
      callback(at < states.length ? undefined : new Error("deadline"));
    },
  };
  return {
    tasks: { getChannel: () => channel as ChannelInterface },
    /** Number of state changes that were awaited. */
    waits: () => at,
  };
}

const DEADLINE_MS = 1;

test.each([
  ["connects", [IDLE, CONNECTING, READY], true, 2],
  ["fails to connect", [IDLE, CONNECTING, TRANSIENT_FAILURE], false, 2],
  ["fails without an observed connection attempt", [IDLE, TRANSIENT_FAILURE], false, 1],
  ["connects after an earlier failure", [TRANSIENT_FAILURE, CONNECTING, READY], true, 2],
  ["does not connect in time", [IDLE, CONNECTING], false, 2],
  ["is closed", [SHUTDOWN], false, 0],
])("a channel that %s", async (_name, states, connected, waits) => {
  const peer = peerWithStates(...states);
  expect(await waitForConnection(peer, DEADLINE_MS)).toBe(connected);
  expect(peer.waits()).toBe(waits);
});
