import { expect, test } from "vitest";
import { notUpgraded } from "../../../../src/contract/input/mesh-versions.js";
import { MeshRejection } from "../../../../src/rpc/calls/mesh-rejection.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";
import { withVersionCheck } from "../../../../src/rpc/calls/submission-versions.js";
import { problemFrom } from "../../../../src/rpc/transport/status.js";

const plain = submissionOf("plain", "", {});
const watched = submissionOf("watched", "", { onDead: "alert" });

function senderWith(requireVersion: (version: number, field: string) => Promise<void>) {
  const sent: string[] = [];
  const send = withVersionCheck(
    (items) => {
      sent.push(...items.map(({ type }) => type));
      return Promise.resolve({
        results: items.map(() => ({ outcome: { $case: "like", value: 0 } }) as const),
      });
    },
    { requireVersion },
  );
  return { send, sent };
}

test("an old mesh gets only the items whose options it knows", async () => {
  const { send, sent } = senderWith((version, field) =>
    Promise.reject(new MeshRejection(problemFrom(notUpgraded(field, version)))),
  );
  const { results } = await send([watched, plain], "sender");
  expect(sent).toEqual(["plain"]);
  expect(results).toMatchObject([
    { outcome: { $case: "refused", value: { code: "not_upgraded", field: "onDead" } } },
    { outcome: { $case: "like" } },
  ]);
});

test("a later batch does not overtake one that waits for the version", async () => {
  const { send, sent } = senderWith(() => new Promise((resolve) => setImmediate(resolve)));
  await Promise.all([send([watched], "sender"), send([plain], "sender")]);
  expect(sent).toEqual(["watched", "plain"]);
});
