// A protoc plugin that runs ts-proto and adapts its output to the reader and writer in src/wire.
import { Buffer } from "node:buffer";
import { spawnSync } from "node:child_process";
import process from "node:process";
import { fileURLToPath } from "node:url";

import { fromBinary, toBinary } from "@bufbuild/protobuf";
import { CodeGeneratorResponseSchema } from "@bufbuild/protobuf/wkt";

/** Messages whose `data` is a `Payload` in TypeScript. Strings and bytes are identical on the wire. */
const PAYLOAD_MESSAGES = ["SubmitTaskRequest", "TaskDefinition", "TaskToRun"];
/** Placeholder for the path from a generated file to src/wire. */
const WIRE = "<wire>";

const REWRITES = [
  [
    /import \{ BinaryReader, BinaryWriter \} from "[^"]+";/g,
    `import { WireReader } from "${WIRE}/reader.js";\nimport { WireWriter } from "${WIRE}/writer.js";`,
  ],
  [/\bBinary(Reader|Writer)\b/g, "Wire$1"],
  [/longToNumber\(reader\.u?int64\(\)\)/g, "(reader.smallVarint() ?? $&)"],
  [/Buffer\.from\(reader\.bytes\(\)\)/g, "reader.buffer()"],
  [/Buffer\.from\((\w+\.encode\(value\))\.finish\(\)\)/g, "$1.finishPooled()"],
  ...PAYLOAD_MESSAGES.flatMap((name) => [
    [
      new RegExp(`(export interface ${name} \\{.*?\n  data: )string`, "s"),
      `$1import("${WIRE}/payload.js").Payload`,
    ],
    [new RegExp(`(export const ${name}:.*?)string(\\(message\\.data\\))`, "s"), "$1payload$2"],
    [new RegExp(`(export const ${name}:.*?message\\.data = reader\\.)string`, "s"), "$1payload"],
  ]),
];

const chunks = [];
for await (const chunk of process.stdin) chunks.push(chunk);
const plugin = fileURLToPath(
  new URL("../node_modules/ts-proto/protoc-gen-ts_proto", import.meta.url),
);
const { stdout, status } = spawnSync(process.execPath, [plugin], {
  input: Buffer.concat(chunks),
  maxBuffer: Number.POSITIVE_INFINITY,
  stdio: ["pipe", "pipe", "inherit"],
});
if (status !== 0) process.exit(status ?? 1);
const response = fromBinary(CodeGeneratorResponseSchema, stdout);
const unmatched = new Set(REWRITES.map(([pattern]) => pattern));
for (const file of response.file) {
  const wire = `${"../".repeat(file.name.split("/").length)}wire`;
  for (const [pattern, replacement] of REWRITES) {
    const rewritten = file.content.replace(pattern, replacement.replaceAll(WIRE, wire));
    if (rewritten !== file.content) unmatched.delete(pattern);
    file.content = rewritten;
  }
}
if (unmatched.size > 0) {
  console.error(
    `ts-proto's output has changed; update these rewrites: ${[...unmatched].join(", ")}`,
  );
  process.exit(1);
}
process.stdout.write(toBinary(CodeGeneratorResponseSchema, response));
