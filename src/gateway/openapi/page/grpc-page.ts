// Generates the gRPC reference page from the .proto files and their comments.
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import {
  type DescEnum,
  type DescField,
  type DescMessage,
  type DescMethod,
  type DescService,
  ScalarType,
} from "@bufbuild/protobuf";
import { commentsOf, loadProtoFiles } from "../../../rpc/transport/proto-files.js";
import { type Field, fieldList, Html, html, prose } from "./html.js";

const STYLE = readFileSync(new URL("./page.css", import.meta.url), "utf8");
/** Allows the page's inline style sheet and no other. */
export const STYLE_POLICY = `style-src 'sha256-${createHash("sha256").update(STYLE).digest("base64")}'`;

/** The services that clients call, in reading order. The others are for nodes. */
const CLIENT_SERVICES = [
  "mesh.v1.TaskService",
  "mesh.v1.StreamService",
  "mesh.v1.QueueService",
  "mesh.v1.ScheduleService",
  "mesh.v1.ClusterService",
  "mesh.v1.ChaosService",
];

const EXAMPLE = `grpcurl -plaintext localhost:50051 list
grpcurl -plaintext -d '{"type": "process", "data": "\\"hi\\""}' \\
  localhost:50051 mesh.v1.TaskService/SubmitTask`;

type Type = DescMessage | DescEnum;

const files = [...loadProtoFiles().files];
const comments = new Map(files.flatMap((file) => [...commentsOf(file)]));

export function grpcPage(): string {
  const services = files.flatMap((file) => file.services);
  const rankOf = ({ typeName }: DescService): number => CLIENT_SERVICES.indexOf(typeName);
  const clientServices = services
    .filter((service) => rankOf(service) >= 0)
    .sort((a, b) => rankOf(a) - rankOf(b));
  const otherServices = services.filter((service) => rankOf(service) < 0);
  const types = referencedTypes(clientServices);
  const contents = clientServices.map(({ typeName, name, methods }) => [
    html`<a href="#${typeName}"><b>${name}</b></a>`,
    methods.map((method) => html`<a href="#${idOf(method)}">${method.name}</a>`),
  ]);
  return html`<!doctype html>
    <html lang="en">
      <head>
        <meta charset="utf-8" />
        <meta name="viewport" content="width=device-width, initial-scale=1" />
        <title>taskmesh: gRPC services</title>
        ${new Html(`<style>${STYLE}</style>`)}
      </head>
      <body>
        <nav aria-label="Pages">
          <a href="../docs">HTTP</a>
          <a href="../docs/grpc" aria-current="page">gRPC</a>
          <a href="../openapi.json">OpenAPI</a>
          <a href="../">Dashboard</a>
        </nav>
        <aside>
          ${contents}
          <a href="#types"><b>Types</b></a>
          <a href="#others"><b>Other services</b></a>
        </aside>
        <main>
          <h1>gRPC services</h1>
          <p>
            Every node provides these services and forwards calls to the leader when needed. Nodes
            support server reflection, and <code>taskmesh call</code> can invoke any method.
          </p>
          <pre tabindex="0">${EXAMPLE}</pre>
          ${clientServices.map(serviceHtml)}
          <section aria-labelledby="types">
            <h2 id="types">Types</h2>
            ${types.map(typeHtml)}
          </section>
          <section aria-labelledby="others">
            <h2 id="others">Other services</h2>
            <p>Internal node-to-node services and standard gRPC services.</p>
            ${fieldList(otherServices.map(otherServiceField))}
          </section>
        </main>
      </body>
    </html>`.text;
}

function serviceHtml(service: DescService): Html {
  const { typeName, methods, file } = service;
  return html` <section aria-labelledby="${typeName}">
    <h2 id="${typeName}">${typeName}</h2>
    ${prose(comments.get(file))}${prose(comments.get(service))} ${methods.map(methodHtml)}
  </section>`;
}

function methodHtml(method: DescMethod): Html {
  const { name, input, output, methodKind } = method;
  const responseTitle = methodKind === "server_streaming" ? "Response stream" : "Response";
  return html` <article aria-labelledby="${idOf(method)}">
    <div>
      <h3 id="${idOf(method)}"><a href="#${idOf(method)}">${name}</a></h3>
      ${prose(comments.get(method))}
      <h4>Request</h4>
      ${fieldsHtml(input)}
    </div>
    <div>
      <h4>${responseTitle}</h4>
      ${fieldsHtml(output)}
    </div>
  </article>`;
}

function idOf({ parent, name }: DescMethod): string {
  return `${parent.typeName}.${name}`;
}

function typeHtml(type: Type): Html {
  const description = prose(comments.get(type));
  const fields =
    type.kind === "message"
      ? fieldsHtml(type)
      : fieldList(
          type.values.map((value) => {
            const { name, number } = value;
            return { name, type: html`${number}`, description: comments.get(value) };
          }),
        );
  return html`<h3 id="${type.typeName}">${type.name}</h3>
    ${description}${fields}`;
}

function fieldsHtml({ fields }: DescMessage): Html {
  if (fields.length === 0) return html`<p>Nothing.</p>`;
  return fieldList(
    fields.map((field): Field => {
      return { name: field.name, type: fieldTypeHtml(field), description: comments.get(field) };
    }),
  );
}

function fieldTypeHtml(field: DescField): Html {
  const type = namedTypeOf(field);
  const name =
    type === undefined
      ? html`${ScalarType[field.scalar ?? ScalarType.STRING].toLowerCase()}`
      : html`<a href="#${type.typeName}">${type.name}</a>`;
  if (field.fieldKind === "list") return html`repeated ${name}`;
  if (field.fieldKind === "map") return html`map to ${name}`;
  if (field.oneof !== undefined) return html`${name}, one of ${field.oneof.name}`;
  return field.proto.proto3Optional ? html`optional ${name}` : name;
}

function namedTypeOf(field: DescField): Type | undefined {
  return field.message ?? field.enum;
}

function otherServiceField(service: DescService): Field {
  const names = service.methods.map(({ name }) => name).join(", ");
  const description = comments.get(service) || comments.get(service.file);
  return { name: service.typeName, type: html`${names}`, description };
}

/** The types that requests and responses refer to, sorted by name. */
function referencedTypes(services: readonly DescService[]): readonly Type[] {
  const found = new Set<Type>();
  const visit = ({ fields }: DescMessage): void => {
    for (const type of fields.map(namedTypeOf)) {
      if (type === undefined || found.has(type)) continue;
      found.add(type);
      if (type.kind === "message") visit(type);
    }
  };
  for (const { input, output } of services.flatMap(({ methods }) => methods)) {
    visit(input);
    visit(output);
  }
  return [...found].sort((a, b) => (a.name < b.name ? -1 : 1));
}
