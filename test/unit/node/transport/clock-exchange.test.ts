// Tests the clock readings that two nodes piggyback on their messages.
import { beforeEach, expect, test } from "vitest";
import type { ClockReading } from "../../../../src/gen/raft/v1/raft.js";
import { ClockExchange } from "../../../../src/node/transport/clock-exchange.js";
import type { ClockSample } from "../../../../src/queue/log-time/real-time.js";
import { FakeClocks } from "../../../support/fake-clocks.js";

let localClocks: FakeClocks;
let peerClocks: FakeClocks;
let n1: ClockExchange;
let n2: ClockExchange;
let samples: ClockSample[];

function createExchange(clocks: FakeClocks, onSample: (id: string, sample: ClockSample) => void) {
  const isMember = (id: string): boolean => id !== "stranger";
  return new ClockExchange({ clocks, random: () => 0.5, isMember, onSample });
}

beforeEach(() => {
  localClocks = new FakeClocks(1_000_000, 7);
  peerClocks = new FakeClocks(5_000_000, 90_000);
  samples = [];
  n1 = createExchange(localClocks, (_, sample) => samples.push(sample));
  n2 = createExchange(peerClocks, () => undefined);
});

function advance(ms: number): void {
  localClocks.advance(ms);
  peerClocks.advance(ms);
}

function nextReading(from: ClockExchange, to: string): ClockReading {
  const reading = from.nextReading(to);
  if (reading === undefined) throw new Error("there is no reading to send");
  return reading;
}

test("the first response yields a sample, whose round trip excludes the peer's hold time", () => {
  const query = nextReading(n1, "n2");
  advance(30);
  n2.receive("n1", query);
  advance(500);
  const response = nextReading(n2, "n1");
  advance(20);
  n1.receive("n2", response);

  expect(samples).toEqual([{ wallMs: 5_000_530, roundTripMs: 50 }]);
});

test("a peer is queried once a second, and its queries are echoed immediately", () => {
  nextReading(n1, "n2");
  advance(999);
  expect(n1.nextReading("n2")).toBeUndefined();
  n1.receive("n2", { wallMs: 1, stamp: 77, echo: 0, echoHeldMs: 0 });
  expect(n1.nextReading("n2")).toMatchObject({ stamp: 0, echo: 77 });
  expect(n1.nextReading("n2")).toBeUndefined();
  advance(1);
  expect(n1.nextReading("n2")).toMatchObject({ echo: 0 });
});

test("an echoed stamp counts once, and an unknown stamp is ignored", () => {
  const { stamp } = nextReading(n1, "n2");
  const response = { wallMs: 1, stamp: 0, echo: stamp, echoHeldMs: 0 };
  n1.receive("n2", response);
  n1.receive("n2", response);
  n1.receive("n2", { ...response, echo: 12_345 });
  n1.receive("n3", response);

  expect(samples).toHaveLength(1);
});

test("no state is kept for a non-member", () => {
  n1.receive("stranger", { wallMs: 1, stamp: 5, echo: 0, echoHeldMs: 0 });

  expect(n1.nextReading("stranger")).toMatchObject({ echo: 0 });
});
