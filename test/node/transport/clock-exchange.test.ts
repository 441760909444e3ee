// Tests the clock readings that two nodes piggyback on their messages.
import { beforeEach, expect, test } from "vitest";
import type { ClockReading } from "../../../src/gen/raft/v1/raft.js";
import { ClockExchange } from "../../../src/node/transport/clock-exchange.js";
import type { ClockSample } from "../../../src/queue/log-time/real-time.js";
import { FakeClocks } from "../../support/fake-clocks.js";

let mine: FakeClocks;
let theirs: FakeClocks;
let n1: ClockExchange;
let n2: ClockExchange;
let samples: ClockSample[];

function exchange(clocks: FakeClocks, onSample: (id: string, sample: ClockSample) => void) {
  const isMember = (id: string): boolean => id !== "stranger";
  return new ClockExchange({ clocks, random: () => 0.5, isMember, onSample });
}

beforeEach(() => {
  mine = new FakeClocks(1_000_000, 7);
  theirs = new FakeClocks(5_000_000, 90_000);
  samples = [];
  n1 = exchange(mine, (_, sample) => samples.push(sample));
  n2 = exchange(theirs, () => undefined);
});

function pass(ms: number): void {
  mine.pass(ms);
  theirs.pass(ms);
}

function sent(from: ClockExchange, to: string): ClockReading {
  const reading = from.toSend(to);
  if (reading === undefined) throw new Error("there is no reading to send");
  return reading;
}

test("the first response yields a sample, whose round trip excludes the peer's hold time", () => {
  const asked = sent(n1, "n2");
  pass(30);
  n2.received("n1", asked);
  pass(500);
  const answer = sent(n2, "n1");
  pass(20);
  n1.received("n2", answer);

  expect(samples).toEqual([{ wallMs: 5_000_530, roundTripMs: 50 }]);
});

test("a peer is queried once a second, and its queries are echoed immediately", () => {
  sent(n1, "n2");
  pass(999);
  expect(n1.toSend("n2")).toBeUndefined();
  n1.received("n2", { wallMs: 1, stamp: 77, echo: 0, echoHeldMs: 0 });
  expect(n1.toSend("n2")).toMatchObject({ stamp: 0, echo: 77 });
  expect(n1.toSend("n2")).toBeUndefined();
  pass(1);
  expect(n1.toSend("n2")).toMatchObject({ echo: 0 });
});

test("an echoed stamp counts once, and an unknown stamp is ignored", () => {
  const { stamp } = sent(n1, "n2");
  const answer = { wallMs: 1, stamp: 0, echo: stamp, echoHeldMs: 0 };
  n1.received("n2", answer);
  n1.received("n2", answer);
  n1.received("n2", { ...answer, echo: 12_345 });
  n1.received("n3", answer);

  expect(samples).toHaveLength(1);
});

test("no state is kept for a non-member", () => {
  n1.received("stranger", { wallMs: 1, stamp: 5, echo: 0, echoHeldMs: 0 });

  expect(n1.toSend("stranger")).toMatchObject({ echo: 0 });
});
