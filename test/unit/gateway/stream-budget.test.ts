// Tests whose event streams a gateway disconnects when their unsent bytes reach its budget.
import { expect, test } from "vitest";
import { StreamBudget } from "../../../src/gateway/http/stream-budget.js";

function budgetOf(maxBytes: number) {
  const budget = new StreamBudget(maxBytes, 1_000);
  const disconnected: string[] = [];
  const hold = (client: string, stream: string, bytes: number) =>
    budget.hold(client, bytes, () => disconnected.push(stream));
  return { hold, disconnected };
}

test("the client that holds the most loses its oldest streams", () => {
  const { hold, disconnected } = budgetOf(100);
  hold("modest", "m1", 20);
  for (const stream of ["g1", "g2", "g3", "g4"]) hold("greedy", stream, 20);

  hold("modest", "m2", 30);

  expect(disconnected).toEqual(["g1", "g2"]);
});

test("a write that was sent counts no more, however often it is released", () => {
  const { hold, disconnected } = budgetOf(100);
  const release = hold("a", "sent", 100);
  release();
  release();

  hold("a", "second", 60);
  hold("a", "third", 60);

  expect(disconnected).toEqual(["second"]);
});

test("a write that is larger than the budget is sent alone", () => {
  const { hold, disconnected } = budgetOf(100);
  hold("a", "small", 1);

  hold("b", "large", 500);

  expect(disconnected).toEqual(["small"]);
});
