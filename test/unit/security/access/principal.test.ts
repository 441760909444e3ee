import { expect, test } from "vitest";
import { principalOf } from "../../../../src/security/access/principal.js";

test.each([
  ["another mesh", "URI:taskmesh://bank/node/n1", "node n1 of mesh bank", "node n1"],
  [
    "another client",
    "URI:taskmesh://bank/client/alice",
    "client alice of mesh bank",
    "client alice",
  ],
  ["a gateway", "URI:taskmesh://bank/gateway/gateway", "gateway gateway of mesh bank", "gateway"],
  ["nobody", "DNS:localhost", "has no mesh identity", "client"],
])(
  "the rejection of a certificate of %s explains how to create a valid one",
  (_label, names, expectedReason, command) => {
    const certificate = { subjectAltName: names };

    for (const [principal, expected] of [
      [principalOf(certificate, "shop"), expectedReason],
      [principalOf(undefined, "shop"), "none was provided"],
      [principalOf(undefined, "shop", "CERT_HAS_EXPIRED"), "is invalid (CERT_HAS_EXPIRED)"],
    ] as const) {
      const reason = principal.kind === "stranger" ? principal.reason : "";
      const certsArguments = expected === expectedReason ? command : "client";
      expect(reason).toContain(expected);
      expect(reason).toContain(
        `create it with "taskmesh certs ${certsArguments} --config <file>", using a config with "mesh": "shop"`,
      );
    }
  },
);
