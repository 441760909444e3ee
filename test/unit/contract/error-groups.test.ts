import { expect, test } from "vitest";
import { commonCauses, commonMessage } from "../../../src/contract/error-groups.js";

test.each([
  [["HTTP 401", "HTTP 401"], "HTTP 401"],
  [["HTTP 503", "HTTP 401", "HTTP 401"], "HTTP #"],
  [["order 1: HTTP 503", "order 2: HTTP 503", "order 3: HTTP 503"], "order #: HTTP 503"],
  [["issue #1", "issue #2", "issue #3"], "issue ##"],
  [["it is red", "it is blue", "it is red"], "it is…"],
  [["it", "it broke"], "it…"],
])("the label of %j is %j", (messages, label) => {
  expect(messages.reduce(commonMessage)).toBe(label);
  expect(messages.reduceRight(commonMessage)).toMatch(label.replace("…", ""));
});

test("a label keeps only the causes that all errors of the group share", () => {
  const cause = { relation: "cause", depth: 1, name: "Error", message: "port 1", code: "EPIPE" };
  const other = [
    { ...cause, message: "port 2" },
    { ...cause, code: "EIO" },
  ];

  expect(commonCauses([cause, cause], other)).toEqual([{ ...cause, message: "port #" }]);
  expect(commonCauses([cause], [])).toEqual([]);
});
