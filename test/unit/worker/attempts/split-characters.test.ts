// Tests that a character which is split across chunks arrives whole, in the text that it belongs to.
import { expect, test } from "vitest";
import { SplitCharacters } from "../../../../src/worker/attempts/split-characters.js";

const [SMILE = "", SMILE_END = ""] = "😀".split("");
const [PARTY = "", PARTY_END = ""] = "🎉".split("");
const choice = (index: number, text: string) => ({ choices: [{ index, delta: { text } }] });

test.each<[string, unknown[], unknown[]]>([
  [
    "two texts in each chunk",
    [
      [SMILE, PARTY],
      [SMILE_END, PARTY_END],
    ],
    [
      ["", ""],
      ["😀", "🎉"],
    ],
  ],
  [
    "interleaved choices",
    [choice(0, SMILE), choice(1, PARTY), choice(0, SMILE_END), choice(1, PARTY_END)],
    [choice(0, ""), choice(1, ""), choice(0, "😀"), choice(1, "🎉")],
  ],
  [
    "numbered chunks",
    [
      { n: 1, text: SMILE },
      { n: 2, text: SMILE_END },
    ],
    [
      { n: 1, text: "" },
      { n: 2, text: "😀" },
    ],
  ],
  ["other strings in between", [SMILE, "status", [SMILE_END]], ["", "status", ["😀"]]],
  ["a half without a partner", [`${SMILE_END}!`], ["\uFFFD!"]],
])("%s", (_name, chunks, expected) => {
  const characters = new SplitCharacters();

  expect(
    chunks.map((chunk): unknown => JSON.parse(characters.join(JSON.stringify(chunk)))),
  ).toEqual(expected);
});
