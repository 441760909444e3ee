import { expect, test } from "vitest";
import { HEALTHY_MS, ATTESTATION_MS } from "../../../../src/worker/presence/timing.js";
import { Witness } from "../../../../src/node/presence/witness.js";

const PING = { workerId: "worker~12345678", slot: 0 };

function setUp() {
  const clock = { nowMs: 0 };
  const witness = new Witness(() => clock.nowMs);
  const openStream = (pings: number): object => {
    const stream = {};
    for (let sent = 0; sent < pings; sent += 1) witness.onPing(PING, stream);
    return stream;
  };
  return { clock, witness, openStream, testimony: () => witness.testify(PING.workerId) };
}

test.for([
  [2, HEALTHY_MS, true],
  [2, HEALTHY_MS + 1, false],
  [1, 0, false],
] as const)("a close after %i pings and %i ms is evidence: %s", ([pings, silenceMs, closed]) => {
  const { clock, witness, openStream, testimony } = setUp();
  const stream = openStream(pings);
  clock.nowMs += silenceMs;
  witness.onStreamClosed(PING, stream);

  expect(testimony()).toMatchObject({ closed });
});

test.for([0, 2])(
  "a late ping on a stream abandoned after %i pings does not hide the next stream",
  (pings) => {
    const { witness, openStream, testimony } = setUp();
    const abandoned = openStream(pings);
    openStream(2);
    witness.onPing(PING, abandoned);
    witness.onStreamClosed(PING, abandoned);

    expect(testimony()).toMatchObject({ present: true });
  },
);

test("an abandoned stream does not hide a crash once its successor is established", () => {
  const { witness, openStream, testimony } = setUp();
  openStream(2);
  witness.onStreamClosed(PING, openStream(2));

  expect(testimony()).toMatchObject({ present: false, closed: true });
});

test("the streams remembered for a worker are limited, and expire", () => {
  const { clock, openStream } = setUp();
  for (let streams = 0; streams < 64; streams += 1) openStream(1);
  expect(() => openStream(1)).toThrow("64 presence streams");

  clock.nowMs += ATTESTATION_MS;
  expect(() => openStream(1)).not.toThrow();
});
