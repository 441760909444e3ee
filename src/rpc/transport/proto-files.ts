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
    ...file.services.flatMap((service, index) => [
      [service, `6,${index}`] as const,
      ...service.methods.map(
        (method, methodIndex) => [method, `6,${index},2,${methodIndex}`] as const,
      ),
    ]),
    ...file.messages.flatMap((message, index) => messagePaths(message, `4,${index}`)),
    ...file.enums.flatMap((enumType, index) => enumPaths(enumType, `5,${index}`)),
  ];
  return new Map(declared.map(([descriptor, path]) => [descriptor, byPath.get(path) ?? ""]));
}

function messagePaths(message: DescMessage, path: string): (readonly [Documented, string])[] {
  return [
    [message, path],
    ...message.fields.map((field, index) => [field, `${path},2,${index}`] as const),
    ...message.nestedMessages.flatMap((nested, index) =>
      messagePaths(nested, `${path},3,${index}`),
    ),
    ...message.nestedEnums.flatMap((nested, index) => enumPaths(nested, `${path},4,${index}`)),
  ];
}

function enumPaths(descriptor: DescEnum, path: string): (readonly [Documented, string])[] {
  return [
    [descriptor, path],
    ...descriptor.values.map((value, index) => [value, `${path},2,${index}`] as const),
  ];
}
