// Creates a mesh's certificates in a temporary folder, as `taskmesh certs` does.
import type { ChannelCredentials } from "@grpc/grpc-js";
import { mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  createAuthority,
  daysFromNow,
  issueCertificate,
  type IssuedCertificate,
  type ValidityPeriod,
} from "../../src/security/tls/authority.js";
import {
  type CertificateFiles,
  type Certificates,
  fileNameOf,
  type CertificateOwner,
  readCertificates,
} from "../../src/security/tls/certificate-files.js";
import { CertificateWatch } from "../../src/security/tls/certificate-watch.js";
import { type Fetch, gatewayFetch } from "../../src/security/tls/gateway-fetch.js";
import { nodeChannelCredentials } from "../../src/security/tls/grpc-credentials.js";

const HOSTS = ["localhost", "127.0.0.1", "::1"];

export class TestCertificates {
  readonly folder = mkdtempSync(path.join(tmpdir(), "taskmesh-certificates-"));
  /** The issuing CA first, then the other trusted CAs. */
  #authorities: readonly IssuedCertificate[];
  #changes = 0;

  private constructor(
    readonly mesh: string,
    authority: IssuedCertificate,
  ) {
    this.#authorities = [authority];
    this.#writeAuthorities();
  }

  /** Creates a CA and a certificate for each owner. */
  static async create(
    mesh: string,
    owners: readonly CertificateOwner[] = [],
    validity = daysFromNow(90),
  ): Promise<TestCertificates> {
    const created = new TestCertificates(mesh, await createAuthority(mesh, daysFromNow(90)));
    for (const owner of owners) await created.issue(owner, validity);
    return created;
  }

  /** Issues or reissues an owner's certificate, and returns its file paths. */
  async issue(
    owner: CertificateOwner,
    validity: ValidityPeriod = daysFromNow(90),
    hosts: readonly string[] = HOSTS,
  ): Promise<CertificateFiles> {
    const [authority] = this.#authorities;
    if (authority === undefined) throw new Error("there is no CA");
    const { role } = owner;
    const identity = { mesh: this.mesh, role, name: role === "node" ? owner.id : role };
    const { certificate, key } = await issueCertificate(authority, identity, hosts, validity);
    const files = this.filesOf(owner);
    this.#write(files.key, key);
    this.#write(files.certificate, certificate);
    return files;
  }

  /** Switches to a new issuing CA. The previous CAs stay trusted. */
  async trustNewAuthority(): Promise<void> {
    this.#authorities = [await createAuthority(this.mesh, daysFromNow(90)), ...this.#authorities];
    this.#writeAuthorities();
  }

  /** Trusts only the newest CA. */
  dropOldAuthorities(): void {
    this.#authorities = this.#authorities.slice(0, 1);
    this.#writeAuthorities();
  }

  filesOf(owner: CertificateOwner): CertificateFiles {
    const pathOf = (file: string): string => path.join(this.folder, file);
    const name = fileNameOf(owner);
    return { ca: pathOf("ca.crt"), certificate: pathOf(`${name}.crt`), key: pathOf(`${name}.key`) };
  }

  /** Returns a fetch for a gateway that uses the current client certificate and CAs on each call. */
  fetch(): Promise<Fetch> {
    let cached: { readonly change: number; readonly certificates: Certificates } | undefined;
    const current = (): Certificates => {
      if (cached?.change !== this.#changes) {
        const certificates = readCertificates(this.filesOf({ role: "client" }));
        cached = { change: this.#changes, certificates };
      }
      return cached.certificates;
    };
    return gatewayFetch(current, this.mesh);
  }

  /** Returns channel credentials with the client certificate. */
  channel(): ChannelCredentials {
    const owner = { role: "client" } as const;
    const files = this.filesOf(owner);
    const watch = new CertificateWatch({ mesh: this.mesh, owner, files });
    return nodeChannelCredentials(watch) as ChannelCredentials;
  }

  remove(): void {
    rmSync(this.folder, { recursive: true, force: true });
  }

  #writeAuthorities(): void {
    const text = this.#authorities.map(({ certificate }) => certificate).join("");
    this.#write(path.join(this.folder, "ca.crt"), text);
  }

  #write(file: string, text: string): void {
    this.#changes += 1;
    writeFileSync(`${file}.new`, text);
    renameSync(`${file}.new`, file);
  }
}
