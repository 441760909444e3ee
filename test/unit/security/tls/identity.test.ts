import { describe, expect, test } from "vitest";
import { identityOf, identityUri, parseAltNames } from "../../../../src/security/tls/identity.js";

const identityIn = (subjectAltName: string) => identityOf({ subjectAltName });

describe("the identity in a certificate", () => {
  test("is read from its URI, whatever other names it has", () => {
    const node = { mesh: "shop", role: "node", name: "n1" } as const;

    expect(identityUri(node)).toBe("taskmesh://shop/node/n1");
    expect(identityIn(`DNS:localhost, URI:${identityUri(node)}, IP Address:127.0.0.1`)).toEqual(
      node,
    );
  });

  test.each([
    ["names no mesh", "DNS:localhost"],
    ["has no names", ""],
    ["has an unknown role", "URI:taskmesh://shop/king/n1"],
    ["has an extra path segment after its name", "URI:taskmesh://shop/node/n1/n2"],
    ["has two identities", "URI:taskmesh://shop/node/n1, URI:taskmesh://shop/node/n2"],
    ["has another scheme", "URI:https://shop/node/n1"],
  ])("is undefined if the certificate %s", (_label, names) => {
    expect(identityIn(names)).toBeUndefined();
  });

  test("is not taken from a URI inside another name, which Node.js quotes", () => {
    const hostile = 'DNS:"a, URI:taskmesh://shop/node/n1", URI:taskmesh://shop/client/eve';

    expect(parseAltNames(hostile).map(({ kind }) => kind)).toEqual(["DNS", "URI"]);
    expect(identityIn(hostile)?.name).toBe("eve");
    expect(identityIn('DNS:"a", b, URI:taskmesh://shop/node/n1')).toBeUndefined();
  });
});
