// Fuzzes the replies of the Lua scripts, as a foreign or faulty Redis might return them.
import {
  MalformedPacked,
  type Packed,
  readPackedSequence,
  PackedWriter,
} from "../../../../src/queue/redis/records/message-pack.js";
import { base64, edgeCaseNumber, edgeCaseText, corruptBytes } from "../edge-case-values.js";
import { type FuzzTarget, mayReject, MishandledInput, type OpenTarget } from "../target.js";

interface Input {
  readonly bytes: string;
  /** The encoded text, if the bytes were not corrupted. */
  readonly text?: string;
}

export const packedValues: FuzzTarget = {
  name: "packed",
  about: "MessagePack between nodes and the scripts in Redis",
  open: (): OpenTarget<Input> => ({
    generate: (prng) => {
      const text = edgeCaseText(prng);
      const number = Math.trunc(Math.min(Math.max(edgeCaseNumber(prng), -(2 ** 31)), 2 ** 53 - 1));
      const writer = new PackedWriter().array(4).text(text).number(number).boolean(true);
      const bytes = writer.array(2).text("").number(1).finish();
      if (prng.chance(0.2)) return { bytes: base64(bytes), text };
      return { bytes: base64(corruptBytes(prng, bytes)) };
    },
    attempt: ({ bytes, text }) => {
      const decoded = mayReject(
        () => readPackedSequence(Buffer.from(bytes, "base64")),
        MalformedPacked,
      );
      if (text === undefined) return;
      const [list] = decoded ?? [];
      const [decodedText] = Array.isArray(list) ? (list as readonly Packed[]) : [];
      if (!Buffer.isBuffer(decodedText) || !decodedText.equals(Buffer.from(text))) {
        throw new MishandledInput("the decoded text differs from the encoded text");
      }
    },
  }),
};
