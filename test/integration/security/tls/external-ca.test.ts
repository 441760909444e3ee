// Certificates issued by OpenSSL through an intermediate CA, as a company PKI issues them.
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { configSchema } from "../../../../src/platform/config/schema.js";
import type { CertificateOwner } from "../../../../src/security/tls/certificate-files.js";
import { watchCertificates } from "../../../../src/security/tls/certificate-watch.js";

const NODE: CertificateOwner = { role: "node", id: "n1" };
const CA = "basicConstraints=critical,CA:true";

describe.skipIf(spawnSync("openssl", ["version"]).status !== 0)(
  "an external CA (needs openssl)",
  () => {
    let folder: string;
    beforeAll(() => {
      folder = mkdtempSync(path.join(tmpdir(), "taskmesh-external-ca-"));
      issue("root", undefined, [CA]);
      issue("issuing", "root", [CA]);
      issue("web-only", "root", [CA, "extendedKeyUsage=serverAuth"]);
    });
    afterAll(() => rmSync(folder, { recursive: true, force: true }));

    function openssl(args: string): void {
      execFileSync("openssl", args.split(" "), { cwd: folder, stdio: "pipe" });
    }

    function issue(name: string, issuer: string | undefined, extensions: readonly string[]): void {
      writeFileSync(path.join(folder, "extensions"), extensions.join("\n"));
      const signer =
        issuer === undefined
          ? `-signkey ${name}.key`
          : `-CA ${issuer}.crt -CAkey ${issuer}.key -CAcreateserial`;
      openssl(`ecparam -name prime256v1 -genkey -noout -out ${name}.key`);
      openssl(`req -new -key ${name}.key -subj /CN=${name} -out request`);
      openssl(`x509 -req -in request ${signer} -days 90 -extfile extensions -out ${name}.crt`);
    }

    function bundle(file: string, names: readonly string[]): void {
      const parts = names.map((name) => readFileSync(path.join(folder, `${name}.crt`)));
      writeFileSync(path.join(folder, file), Buffer.concat(parts));
    }

    interface Setup {
      readonly usage?: string;
      readonly issuer?: string;
      readonly chain?: readonly string[];
      readonly ca?: readonly string[];
      readonly settings?: object;
    }

    /** Issues and loads a certificate, and returns the logged warnings. */
    function load(subject: CertificateOwner, setup: Setup): readonly string[] {
      const { usage, issuer = "issuing", chain = [issuer], ca = ["root"], settings } = setup;
      issue("leaf", issuer, [
        `subjectAltName=URI:taskmesh://shop/${subject.role}/n1`,
        usage === undefined ? "" : `extendedKeyUsage=${usage}`,
      ]);
      bundle("tls.crt", ["leaf", ...chain]);
      bundle("ca.crt", ca);
      const tls = { folder, certificate: "tls.crt", key: "leaf.key" };
      const warn = vi.fn<(message: string) => void>();
      const config = configSchema.parse({ mesh: "shop", tls, ...settings });
      const watch = watchCertificates(config, subject, { info: warn, warn, error: warn });
      watch?.poll();
      watch?.close();
      return warn.mock.calls.flat();
    }

    test.for<Setup>([
      {},
      { usage: "serverAuth,clientAuth" },
      { chain: [], ca: ["issuing", "root"] },
    ])("a node accepts %j", (setup) => {
      expect(load(NODE, setup)).toEqual([]);
    });

    test.for<[Setup, RegExp]>([
      [{ ca: ["issuing"] }, /ca\.crt has no root CA.*"CN=root"/],
      [{ ca: ["issuing"], chain: ["issuing", "root"] }, /ca\.crt has no root CA/],
      [{ chain: [] }, /"CN=issuing".*intermediate/],
      [{ usage: "serverAuth" }, /tls\.crt lacks .* clientAuth/],
      [{ usage: "clientAuth" }, /tls\.crt lacks .* serverAuth/],
      [{ issuer: "web-only" }, /"CN=web-only".* lacks .* clientAuth/],
    ])("a node rejects %j", ([setup, message]) => {
      expect(() => load(NODE, setup)).toThrow(message);
    });

    test("a gateway needs serverAuth unless it serves another certificate", () => {
      const settings = { gateway: { certificate: "public.crt", key: "public.key" } };

      expect(() => load({ role: "gateway" }, { usage: "clientAuth" })).toThrow("serverAuth");
      expect(load({ role: "gateway" }, { usage: "clientAuth", settings })).toEqual([]);
    });

    test("a client only gets a warning, because it may also have a token", () => {
      expect(load({ role: "client" }, { usage: "serverAuth" })).toEqual([
        expect.stringContaining("clientAuth"),
      ]);
    });
  },
);
