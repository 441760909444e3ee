// Loads the mesh's compiled .proto files, including their comments.
import {
  createFileRegistry,
  type DescEnum,
  type DescEnumValue,
  type DescField,
  type DescFile,
  type DescMessage,
  type DescMethod,
  type DescService,
  type FileRegistry,
  fromBinary,
} from "@bufbuild/protobuf";
import { FileDescriptorSetSchema } from "@bufbuild/protobuf/wkt";
import { DESCRIPTOR_SET_BASE64 } from "../../gen/descriptor-set.js";

export function loadProtoFiles(): FileRegistry {
  const bytes = Buffer.from(DESCRIPTOR_SET_BASE64, "base64");
  return createFileRegistry(fromBinary(FileDescriptorSetSchema, bytes));
}

type Documented = DescService | DescMethod | DescMessage | DescField | DescEnum | DescEnumValue;

/** The leading comment of each declaration in a file and of its `package`, joined into one paragraph. */
export function commentsOf(file: DescFile): ReadonlyMap<Documented | DescFile, string> {
  const locations = file.proto.sourceCodeInfo?.location ?? [];
  const byPath = new Map(
    locations.map(({ path, leadingComments }) => [
      path.join(),
      leadingComments.trim().replace(/\s*\n\s*/g, " "),
    ]),
  );
  // The numbers are field numbers in descriptor.proto. See SourceCodeInfo there.
  const declared: (readonly [Documented | DescFile, string])[] = [
    [file, "2"],
    ...file.services.flatMap((service, at) => [
      [service, `6,${at}`] as const,
      ...service.methods.map(
        (method, methodIndex) => [method, `6,${at},2,${methodIndex}`] as const,
      ),
    ]),
    ...file.messages.flatMap((message, at) => messagePaths(message, `4,${at}`)),
    ...file.enums.flatMap((one, at) => enumPaths(one, `5,${at}`)),
  ];
  return new Map(declared.map(([descriptor, path]) => [descriptor, byPath.get(path) ?? ""]));
}

function messagePaths(message: DescMessage, path: string): (readonly [Documented, string])[] {
  return [
    [message, path],
    ...message.fields.map((field, at) => [field, `${path},2,${at}`] as const),
    ...message.nestedMessages.flatMap((nested, at) => messagePaths(nested, `${path},3,${at}`)),
    ...message.nestedEnums.flatMap((nested, at) => enumPaths(nested, `${path},4,${at}`)),
  ];
}

function enumPaths(descriptor: DescEnum, path: string): (readonly [Documented, string])[] {
  return [
    [descriptor, path],
    ...descriptor.values.map((value, at) => [value, `${path},2,${at}`] as const),
  ];
}
