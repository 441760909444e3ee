// The page of the HTTP calls, made of the OpenAPI document.
import { ERRORS } from "../error-codes.js";
import { type JsonSchema, referredName } from "../json-schemas.js";
import type { MediaType, OpenApi, Operation, Parameter } from "../open-api.js";
import { curlText } from "./curl-text.js";
import { type Page, type Place } from "./frame.js";
import { type Html, html, prose } from "./html.js";
import { jsonText } from "./json-text.js";
import { fieldList, schemaFields, typeWords } from "./schema-fields.js";

type Components = OpenApi["components"]["schemas"];

interface Call {
  readonly method: string;
  readonly path: string;
  readonly operation: Operation;
}

export function httpPage(document: OpenApi): Page {
  const { info, tags, paths, components } = document;
  const calls = Object.entries(paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, operation]): Call => {
      return { method: method.toUpperCase(), path, operation };
    }),
  );
  const sections = tags.map(({ name, description }) => {
    const own = calls.filter(({ operation }) => operation.tags.includes(name));
    return { id: `about-${name.replaceAll(" ", "-")}`, name, description, calls: own };
  });
  const schemas = Object.entries(components.schemas);
  return {
    title: "taskmesh: HTTP calls",
    path: "/docs",
    places: [
      ...sections.map(({ id, name, calls: own }): Place => {
        return { id, title: name, below: own.map(placeOf) };
      }),
      { id: "schemas", title: "Schemas" },
      { id: "errors", title: "Errors" },
    ],
    main: html` <h1>HTTP calls</h1>
      ${prose(info.description)}
      ${sections.map(
        ({ id, name, description, calls: own }) =>
          html` <section aria-labelledby="${id}">
            <h2 id="${id}">${name}</h2>
            ${prose(description)} ${own.map((call) => callHtml(call, components.schemas))}
          </section>`,
      )}
      <section aria-labelledby="schemas">
        <h2 id="schemas">Schemas</h2>
        ${schemas.map(
          ([name, schema]) =>
            html`<h3 id="schema-${name}">${name}</h3>
              ${schemaFields(schema, false)}`,
        )}
      </section>
      <section aria-labelledby="errors">
        <h2 id="errors">Errors</h2>
        <p>
          Every error is a <a href="#schema-Problem">Problem</a>. Its <code>code</code> is stable.
        </p>
        ${errorTable()}
      </section>`,
  };
}

function placeOf({ method, path, operation }: Call): Place {
  return { id: operation.operationId, title: html`${methodHtml(method)} ${path}` };
}

function methodHtml(method: string): Html {
  return html`<span class="method ${method.toLowerCase()}">${method}</span>`;
}

function callHtml({ method, path, operation }: Call, components: Components): Html {
  const { operationId: id, summary, description, parameters = [], requestBody } = operation;
  const body = requestBody?.content["application/json"];
  return html` <article aria-labelledby="${id}">
    <div>
      <h3 id="${id}"><a href="#${id}">${summary}</a></h3>
      <p class="call">${methodHtml(method)} <code>${path}</code></p>
      ${prose(description)} ${parameterHtml("Path", "path", parameters)}
      ${parameterHtml("Query", "query", parameters)}
      ${parameterHtml("Headers", "header", parameters)} ${body && bodyHtml(body, components)}
      ${answerHtml(operation)} ${errorsHtml(operation)}
    </div>
    <div class="examples">${exampleHtml(method, path, operation)}</div>
  </article>`;
}

function parameterHtml(
  title: string,
  where: Parameter["in"],
  parameters: readonly Parameter[],
): Html | undefined {
  const own = parameters.filter((parameter) => parameter.in === where);
  if (own.length === 0) return undefined;
  const fields = own.map(({ name, required, description, schema }) => {
    return { name, type: typeWords(schema), isRequired: required, description };
  });
  return html`<h4>${title}</h4>
    ${fieldList(fields)}`;
}

/** With all fields, also of one that has a name: it is what a caller came for. */
function bodyHtml({ schema }: MediaType, components: Components): Html {
  return html`<h4>Body</h4>
    ${contentHtml(components[referredName(schema) ?? ""] ?? schema, true)}`;
}

function contentHtml(schema: JsonSchema, tellsRequired: boolean): Html {
  const fields = schemaFields(schema, tellsRequired);
  return fields.text === "" ? html`<p>${typeWords(schema)}</p>` : fields;
}

/** All successes of a call answer alike. */
function answerHtml({ responses }: Operation): Html {
  const successes = Object.entries(responses).filter(([, { content = {} }]) => !isProblem(content));
  const [mediaType = "", content] = Object.entries(successes[0]?.[1].content ?? {})[0] ?? [];
  const isJson = content !== undefined && mediaType === "application/json";
  return html`<h4>Response</h4>
    ${successes.map(([status, { description }]) => html`<p><b>${status}</b> ${description}</p>`)}
    ${isJson ? contentHtml(content.schema, false) : html`<p><code>${mediaType}</code></p>`}`;
}

function errorsHtml({ responses }: Operation): Html {
  const codes = Object.values(responses).flatMap(({ content = {} }) => codesOf(content));
  return html`<h4>Errors</h4>
    <p class="codes">${codes.map((code) => html`<a href="#error-${code}">${code}</a> `)}</p>`;
}

function isProblem(content: Readonly<Record<string, MediaType>>): boolean {
  return "application/problem+json" in content;
}

function codesOf(content: Readonly<Record<string, MediaType>>): readonly string[] {
  const parts = content["application/problem+json"]?.schema.allOf ?? [];
  return parts.flatMap((part) => {
    const code = typeof part === "object" ? part.properties?.["code"] : undefined;
    return typeof code === "object" ? (code.enum ?? []).map(String) : [];
  });
}

function exampleHtml(method: string, path: string, operation: Operation): Html {
  const { parameters = [], requestBody, responses } = operation;
  const examples = Object.entries(requestBody?.content["application/json"]?.examples ?? {});
  const given = examples.length === 0 ? [["", undefined] as const] : examples;
  const requests = given.map(([title, example]) => {
    const text = curlText(method, path, parameters, example?.value);
    return html`${title === "" ? undefined : html`<p>${title}</p>`}
      <pre tabindex="0">${text}</pre>`;
  });
  const success = Object.values(responses).find(({ content = {} }) => !isProblem(content));
  const [answer] = Object.values(success?.content ?? {});
  const example = answer?.example;
  if (example === undefined) return html`${requests}`;
  const text = typeof example === "string" ? example.trimEnd() : jsonText(example);
  return html`${requests}
    <p>Response</p>
    <pre tabindex="0">${text}</pre>`;
}

function errorTable(): Html {
  return html`<dl class="fields">
    ${Object.entries(ERRORS).map(
      ([code, { status, when }]) =>
        html` <dt id="error-${code}"><code>${code}</code> <span class="type">${status}</span></dt>
          <dd>${prose(when)}</dd>`,
    )}
  </dl>`;
}
