// Manages the directory of `taskmesh certs`, which holds a CA, its key and the certificates that it issued.
import { createPrivateKey, X509Certificate } from "node:crypto";
import { mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import path from "node:path";
import {
  createAuthority,
  daysFromNow,
  issueCertificate,
  type IssuedCertificate,
} from "./authority.js";
import {
  type Validity,
  validityOf,
  parseCertificates,
  CertificateError,
} from "./certificate-files.js";
import { type CertifiedIdentity, identityOf, parseAltNames } from "./identity.js";

const CA_FILE = "ca.crt";
const CA_KEY_FILE = "ca.key";
/** Long-lived, because replacing a CA is a delicate manual procedure. */
const CA_DAYS = 3_650;
const OWNER_ONLY = 0o600;

export interface StoredCertificate {
  /** File name without the directory. */
  readonly file: string;
  readonly identity: CertifiedIdentity;
  /** The host names and addresses that it is valid for. */
  readonly hosts: readonly string[];
  readonly validity: Validity;
  /** Whether the current CA issued it. */
  readonly isOfNewestCa: boolean;
}

export class CertificateFolder {
  constructor(
    readonly folder: string,
    readonly mesh: string,
  ) {}

  /**
   * Creates the CA.
   * @throws CertificateError if one exists
   */
  async init(): Promise<void> {
    mkdirSync(this.folder, { recursive: true, mode: 0o700 });
    if (readdirSync(this.folder).some((file) => file === CA_FILE || file === CA_KEY_FILE)) {
      throw new CertificateError(
        `${this.folder} already has a CA: add another with "taskmesh certs renew --new-ca"`,
      );
    }
    await this.#createAuthority("");
  }

  /**
   * Issues or reissues a certificate and returns its file name.
   * @throws CertificateError if the CA or its key is missing
   */
  async issue(
    identity: CertifiedIdentity,
    hosts: readonly string[],
    days: number,
  ): Promise<string> {
    const issued = await issueCertificate(
      this.#loadAuthority(),
      identity,
      [...new Set(hosts)],
      daysFromNow(days),
    );
    const name = baseFileNameOf(identity);
    this.#write(`${name}.key`, issued.key);
    this.#write(`${name}.crt`, issued.certificate);
    return `${name}.crt`;
  }

  /** Lists the mesh's certificates in the directory, except CAs. */
  list(): readonly StoredCertificate[] {
    const newest = new X509Certificate(this.#loadAuthority().certificate);
    return readdirSync(this.folder)
      .filter((file) => file.endsWith(".crt") && file !== CA_FILE)
      .sort()
      .flatMap((file) => {
        const [certificate] = parseCertificates(this.#read(file), path.join(this.folder, file));
        const identity = identityOf(certificate);
        if (identity === undefined || identity.mesh !== this.mesh) return [];
        const hosts = parseAltNames(certificate.subjectAltName ?? "")
          .filter(({ kind }) => kind === "DNS" || kind === "IP Address")
          .map(({ value }) => value);
        const isOfNewestCa = certificate.verify(newest.publicKey);
        return [{ file, identity, hosts, validity: validityOf(certificate), isOfNewestCa }];
      });
  }

  /** Reissues all certificates for the same identities and hosts, and returns their file names. */
  async renew(days: number): Promise<readonly string[]> {
    const files: string[] = [];
    for (const { identity, hosts } of this.list()) {
      files.push(await this.issue(identity, hosts, days));
    }
    return files;
  }

  /** Creates a new issuing CA. Earlier CAs stay trusted, and their keys are not needed. */
  async addAuthority(): Promise<void> {
    const trusted = this.#read(CA_FILE);
    parseCertificates(trusted, path.join(this.folder, CA_FILE));
    await this.#createAuthority(trusted.toString("latin1"));
  }

  /**
   * Removes all CAs except the newest.
   * @throws CertificateError if an older CA issued any certificate in the directory
   */
  dropOldAuthorities(): void {
    const outdated = this.list().filter(({ isOfNewestCa }) => !isOfNewestCa);
    if (outdated.length > 0) {
      const files = outdated.map(({ file }) => file).join(", ");
      throw new CertificateError(
        `${files}: issued by the CA being removed; run "taskmesh certs renew" first`,
      );
    }
    this.#write(CA_FILE, this.#loadAuthority().certificate);
  }

  async #createAuthority(otherTrustedPem: string): Promise<void> {
    const { certificate, key } = await createAuthority(this.mesh, daysFromNow(CA_DAYS));
    this.#write(CA_KEY_FILE, key);
    this.#write(CA_FILE, certificate + otherTrustedPem);
  }

  /** The issuing CA, which is the first in the file. */
  #loadAuthority(): IssuedCertificate {
    const [certificate] = parseCertificates(this.#read(CA_FILE), path.join(this.folder, CA_FILE));
    const key = this.#read(CA_KEY_FILE);
    if (!certificate.checkPrivateKey(createPrivateKey(key))) {
      throw new CertificateError(`${CA_KEY_FILE} is not the key of the first CA in ${CA_FILE}`);
    }
    return { certificate: certificate.toString(), key: key.toString("latin1") };
  }

  #read(file: string): Buffer {
    try {
      return readFileSync(path.join(this.folder, file));
    } catch {
      const remedy =
        file === CA_KEY_FILE
          ? 'if it is lost, replace the CA with "taskmesh certs renew --new-ca"'
          : 'create a CA with "taskmesh certs init"';
      throw new CertificateError(
        `${path.join(this.folder, file)} does not exist: ${remedy}, or choose another --folder`,
      );
    }
  }

  /** Replaces a file atomically. */
  #write(file: string, text: string): void {
    const target = path.join(this.folder, file);
    writeFileSync(`${target}.new`, text, { mode: file.endsWith(".key") ? OWNER_ONLY : 0o644 });
    renameSync(`${target}.new`, target);
  }
}

/** The file name that the configuration expects by default. Additional clients get their name as a suffix. */
function baseFileNameOf(identity: CertifiedIdentity): string {
  const { role, name } = identity;
  if (role === "node") return `node-${name}`;
  return name === role ? role : `${role}-${name}`;
}
