// Tests that /openapi.json is valid and complete, and that its examples match their schemas.
import { readFileSync } from "node:fs";
import { Validator } from "@seriousme/openapi-schema-validator";
import { Ajv2020 } from "ajv/dist/2020.js";
import addFormats from "ajv-formats";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { openApi } from "../../../../src/gateway/openapi/document.js";
import { ERRORS } from "../../../../src/gateway/openapi/error-codes.js";
import type { MediaType, OpenApi } from "../../../support/gateway/openapi/open-api.js";
import { FakeMesh } from "../../../support/gateway/fake-mesh.js";
import { describedCalls } from "../../../support/gateway/openapi/description-check.js";

let mesh: FakeMesh;
let document: OpenApi;
beforeAll(async () => {
  mesh = await FakeMesh.start();
  document = (await mesh.app.inject("/openapi.json")).json();
});
afterAll(() => mesh.close());

describe("the OpenAPI document", () => {
  it("is valid OpenAPI 3.1", async () => {
    const { valid, errors } = await new Validator().validate({ ...document });

    expect({ valid, errors }).toEqual({ valid: true, errors: undefined });
  });

  it("describes exactly the routes that exist", async () => {
    const { calls } = (await mesh.app.inject("/")).json<{ calls: string[] }>();

    expect([...describedCalls.keys()].sort()).toEqual([...calls].sort());
  });

  it("gives each call a unique ID", () => {
    const names = [...describedCalls.values()].map(({ id }) => id);

    expect(new Set(names).size).toBe(names.length);
  });

  it("has examples that match their schemas", () => {
    const ajv = new Ajv2020({ strict: false, allErrors: true });
    addFormats.default(ajv);
    ajv.addSchema({ components: document.components }, "taskmesh");
    const mismatches = contentsOf(document).flatMap(({ schema, example, examples = {} }) => {
      const namedExamples = Object.values(examples).map(({ value }) => value);
      const allExamples = [...(example === undefined ? [] : [example]), ...namedExamples];
      const text = JSON.stringify(schema).replaceAll('"#/', '"taskmesh#/');
      return allExamples.flatMap((value) => {
        const errors = ajv.validate(JSON.parse(text) as object, value) ? [] : ajv.errors;
        const isElided = JSON.stringify(value).includes("…");
        return errors?.length === 0 && !isElided ? [] : [{ value, errors }];
      });
    });

    // This example shows an invalid item on purpose.
    const intentionallyInvalid = [
      { type: "process", data: 1 },
      { type: "process", priority: 99 },
    ];
    expect(
      mismatches.filter(
        ({ value }) => JSON.stringify(value) !== JSON.stringify(intentionallyInvalid),
      ),
    ).toEqual([]);
  });

  it("has the same error codes as docs/reference/http-api.md", () => {
    const page = readFileSync(
      new URL("../../../../docs/reference/http-api.md", import.meta.url),
      "utf8",
    );
    const rows = page.matchAll(/^\| (\d{3}) +\| ((?:`\w+`(?:, )?)+) +\|/gm);
    const documented = Array.from(rows, ([, status, codes = ""]) =>
      Array.from(codes.matchAll(/\w+/g), ([code]) => `${status} ${code}`),
    );
    const described = Object.entries(ERRORS).map(([code, { status }]) => `${status} ${code}`);

    expect(described.sort()).toEqual(documented.flat().sort());
  });
});

function contentsOf({ paths }: OpenApi): readonly MediaType[] {
  const operations = Object.values(paths).flatMap((methods) => Object.values(methods));
  return operations.flatMap(({ requestBody, responses }) => [
    ...Object.values(requestBody?.content ?? {}),
    ...Object.values(responses).flatMap(({ content = {} }) => Object.values(content)),
  ]);
}

it("generates the document deterministically", async () => {
  expect(await openApi()).toEqual(await openApi());
});
