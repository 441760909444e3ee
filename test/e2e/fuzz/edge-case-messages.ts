// Generates well-formed protobuf messages with nonsensical values from their descriptors.
import { type DescField, type DescMessage, ScalarType } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import type { Prng } from "../../simulation/raft/prng.js";
import { edgeCaseNumber, edgeCaseText } from "./edge-case-values.js";

const MAX_DEPTH = 5;
const ID = "01JD3V7Z8Q4W2N6T5R9XKBMCFA";

/** Returns a message in which each field is absent or has a value of the right type. */
export function edgeCaseMessage(prng: Prng, type: DescMessage): Uint8Array {
  return writeMessage(prng, new BinaryWriter(), type, 0).finish();
}

function writeMessage(
  prng: Prng,
  writer: BinaryWriter,
  type: DescMessage,
  depth: number,
): BinaryWriter {
  for (const field of type.fields) {
    if (prng.chance(0.4) || depth > MAX_DEPTH) continue;
    const times = field.fieldKind === "list" || field.fieldKind === "map" ? prng.below(4) : 1;
    for (let at = 0; at < times; at += 1) writeField(prng, writer, field, depth);
  }
  return writer;
}

function writeField(prng: Prng, writer: BinaryWriter, field: DescField, depth: number): void {
  const { number } = field;
  if (field.fieldKind === "map") {
    const entry = new BinaryWriter().tag(1, WireType.LengthDelimited).string(edgeCaseText(prng));
    entry.tag(2, WireType.LengthDelimited).string(edgeCaseText(prng));
    writer.tag(number, WireType.LengthDelimited).bytes(entry.finish());
    return;
  }
  if (field.message !== undefined) {
    const inner = writeMessage(prng, new BinaryWriter(), field.message, depth + 1).finish();
    writer.tag(number, WireType.LengthDelimited).bytes(inner);
    return;
  }
  switch (field.scalar) {
    case ScalarType.STRING:
      writer.tag(number, WireType.LengthDelimited).string(textFor(prng, field.name));
      return;
    case ScalarType.BYTES:
      writer.tag(number, WireType.LengthDelimited).bytes(Buffer.from(edgeCaseText(prng)));
      return;
    case ScalarType.DOUBLE:
      writer.tag(number, WireType.Bit64).double(edgeCaseNumber(prng));
      return;
    default: {
      const value = prng.chance(0.5) ? prng.below(4) : Math.trunc(edgeCaseNumber(prng) % 2 ** 62);
      writer.tag(number, WireType.Varint).int64(BigInt(value));
    }
  }
}

function textFor(prng: Prng, field: string): string {
  if (prng.chance(0.4)) return edgeCaseText(prng).toWellFormed();
  if (field.endsWith("id") || field.endsWith("ids")) return ID;
  return prng.pick(["process", "default", "n1", "{}", '{"a":1}', "* * * * *", "UTC"]) ?? "";
}
