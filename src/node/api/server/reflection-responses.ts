// Builds server reflection responses: the node's compiled .proto files, with comments, looked up by file,
// symbol or extension. Source: https://github.com/grpc/grpc/blob/master/doc/server-reflection.md
import {
  type DescEnum,
  type DescExtension,
  type DescFile,
  type DescMessage,
  toBinary,
} from "@bufbuild/protobuf";
import { FileDescriptorProtoSchema } from "@bufbuild/protobuf/wkt";
import { status } from "@grpc/grpc-js";
import type {
  ServerReflectionRequest,
  ServerReflectionResponse,
} from "../../../gen/grpc/reflection/v1/reflection.js";
import { loadProtoFiles } from "../../../rpc/transport/proto-files.js";

type MessageResponse = NonNullable<ServerReflectionResponse["messageResponse"]>;

const registry = loadProtoFiles();
const symbols = indexSymbols(registry.files);

/** Responds to one request. A failed lookup is reported inside the response. */
export function reflectionResponse(request: ServerReflectionRequest): ServerReflectionResponse {
  return {
    validHost: request.host,
    originalRequest: request,
    messageResponse: responseTo(request.messageRequest),
  };
}

function responseTo(request: ServerReflectionRequest["messageRequest"]): MessageResponse {
  switch (request?.$case) {
    case "listServices":
      return listServices();
    case "fileByFilename":
      return fileResponse(registry.getFile(request.value), `file ${request.value}`);
    case "fileContainingSymbol":
      return fileResponse(symbols.get(request.value), `symbol ${request.value}`);
    case "fileContainingExtension": {
      const { containingType, extensionNumber } = request.value;
      const extension = extensionsOf(containingType).find((one) => one.number === extensionNumber);
      return fileResponse(extension?.file, `extension ${extensionNumber} of ${containingType}`);
    }
    case "allExtensionNumbersOfType":
      return extensionNumbers(request.value);
    case undefined:
      return errorResponse(status.INVALID_ARGUMENT, "message_request must be set");
  }
}

function listServices(): MessageResponse {
  const service = [...registry.files]
    .flatMap((file) => file.services)
    .map(({ typeName }) => ({ name: typeName }));
  return { $case: "listServicesResponse", value: { service } };
}

/** The file, followed by its transitive dependencies. */
function fileResponse(file: DescFile | undefined, description: string): MessageResponse {
  if (file === undefined) return errorResponse(status.NOT_FOUND, `there is no ${description}`);
  const found = new Set([file]);
  // Iteration also visits the files that are added meanwhile.
  for (const { dependencies } of found)
    for (const dependency of dependencies) found.add(dependency);
  const fileDescriptorProto = [...found].map(({ proto }) =>
    Buffer.from(toBinary(FileDescriptorProtoSchema, proto)),
  );
  return { $case: "fileDescriptorResponse", value: { fileDescriptorProto } };
}

function extensionNumbers(baseTypeName: string): MessageResponse {
  if (registry.getMessage(baseTypeName) === undefined) {
    return errorResponse(status.NOT_FOUND, `there is no message ${baseTypeName}`);
  }
  const extensionNumber = extensionsOf(baseTypeName).map((one) => one.number);
  return { $case: "allExtensionNumbersResponse", value: { baseTypeName, extensionNumber } };
}

function extensionsOf(typeName: string): readonly DescExtension[] {
  return [...registry].filter(
    (type) => type.kind === "extension" && type.extendee.typeName === typeName,
  ) as DescExtension[];
}

function errorResponse(errorCode: status, errorMessage: string): MessageResponse {
  return { $case: "errorResponse", value: { errorCode, errorMessage } };
}

/** Maps each fully qualified name to its file. */
function indexSymbols(protoFiles: Iterable<DescFile>): ReadonlyMap<string, DescFile> {
  const index = new Map<string, DescFile>();
  for (const file of protoFiles) {
    const names = [
      ...file.messages.flatMap(namesWithin),
      ...file.enums.flatMap(namesOfEnum),
      ...file.extensions.map(({ typeName }) => typeName),
      ...file.services.flatMap(({ typeName, methods }) => [
        typeName,
        ...methods.map(({ name }) => `${typeName}.${name}`),
      ]),
    ];
    for (const name of names) index.set(name, file);
  }
  return index;
}

function namesWithin(message: DescMessage): string[] {
  const { typeName, fields, oneofs } = message;
  return [
    typeName,
    ...[...fields, ...oneofs].map(({ name }) => `${typeName}.${name}`),
    ...message.nestedMessages.flatMap(namesWithin),
    ...message.nestedEnums.flatMap(namesOfEnum),
    ...message.nestedExtensions.map((extension) => extension.typeName),
  ];
}

/** The values of an enum are its siblings, as in C++. */
function namesOfEnum({ typeName, values }: DescEnum): string[] {
  const scope = typeName.slice(0, typeName.lastIndexOf(".") + 1);
  return [typeName, ...values.map(({ name }) => `${scope}${name}`)];
}
