// Loads an application's TLS settings: the trusted CAs, the mesh name and an optional client certificate.
import type { X509Certificate } from "node:crypto";
import { existsSync } from "node:fs";
import path from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import { mayBeSecret } from "../../contract/input/secret-text.js";
import { AccessError, WatchedFile } from "../access/secret-files.js";
import {
  CertificateError,
  type CertificateFiles,
  parseCertificates,
  readKeyPair,
  readPem,
  type ReadPem,
} from "./certificate-files.js";
import { CertificateWatch } from "./certificate-watch.js";
import { identityOf, meshOfAuthority } from "./identity.js";
import { isPath, normalizePem, type PemSource } from "./pem-text.js";

/** Each certificate or key is a path, or PEM text as a string or Buffer. */
export interface TlsFields {
  /** One or more trusted CAs. Required, unless the connection string has them. */
  readonly ca?: PemSource | undefined;
  /** The client certificate. A client with a token does not need one. */
  readonly certificate?: PemSource | undefined;
  readonly key?: PemSource | undefined;
  /** The mesh name that nodes must prove. Default: from the client certificate or the built-in CA. */
  readonly mesh?: string | undefined;
}

/** A directory created by `taskmesh certs`, the CA as PEM text, or the individual parts. */
export type CertificateSource = PemSource | TlsFields;

/** What a client needs for a handshake. */
export interface ClientTls {
  readonly mesh: string;
  readonly current: ClientCertificates;
  /** The context for new connections. */
  readonly context: SecureContext;
  /** Stops watching the files. */
  close(): void;
}

export interface ClientCertificates {
  /** Changes whenever any other field does. */
  readonly fingerprint: string;
  readonly ca: Buffer;
  readonly certificate?: Buffer;
  readonly key?: Buffer;
}

/**
 * Loads the settings, and reloads files when they change.
 * @throws CertificateError
 */
export function loadApplicationTls(source: CertificateSource): ClientTls {
  const { ca, certificate, key, mesh } = fieldsOf(source);
  if (ca === undefined) throw new CertificateError("ca is missing: pass the mesh's ca.crt");
  const texts = new Map<string, Buffer>();
  // Messages name a file by its path, and text by its option.
  const nameOf = (option: string, part: PemSource): string => {
    if (isPath(part)) return checkedPath(part, option);
    texts.set(option, normalizePem(part));
    return option;
  };
  const read: ReadPem = (name) => texts.get(name) ?? readPem(name);
  const caName = nameOf("tls.ca", ca);
  if (certificate === undefined && key === undefined) return watchAuthorities(caName, read, mesh);
  if (certificate === undefined || key === undefined)
    throw new CertificateError("set both certificate and key, or neither");
  const files = {
    ca: caName,
    certificate: nameOf("tls.certificate", certificate),
    key: nameOf("tls.key", key),
  };
  return watchClientCertificate(files, read, mesh);
}

function fieldsOf(source: CertificateSource): TlsFields {
  if (typeof source !== "string" && !(source instanceof Uint8Array)) return source;
  if (!isPath(source)) return { ca: source };
  const folder = checkedPath(source, "it");
  const inFolder = (file: string): string => path.resolve(folder, file);
  const pair = { certificate: inFolder("client.crt"), key: inFolder("client.key") };
  return { ca: inFolder("ca.crt"), ...(Object.values(pair).some(existsSync) && pair) };
}

/** Later messages quote the path. */
function checkedPath(file: string, option: string): string {
  if (!mayBeSecret(file) || existsSync(file)) return file;
  throw new CertificateError(
    `${option} is neither an existing path nor PEM text, which starts with -----BEGIN`,
  );
}

function watchClientCertificate(
  files: CertificateFiles,
  read: ReadPem,
  mesh: string | undefined,
): ClientTls {
  const identity = identityOf(readKeyPair(files, read).chain[0]);
  if (identity === undefined) {
    throw new CertificateError(
      `${files.certificate} has no mesh identity: create a certificate with "taskmesh certs client"`,
    );
  }
  const owner = { role: "client" } as const;
  return new CertificateWatch({ mesh: mesh ?? identity.mesh, owner, files, readPem: read });
}

function watchAuthorities(name: string, read: ReadPem, mesh: string | undefined): ClientTls {
  const expectedMesh = mesh ?? meshOf(parseCertificates(read(name), name));
  const load = () => {
    try {
      const ca = read(name);
      const fingerprint = parseCertificates(ca, name).join("");
      return { ca, fingerprint, context: createSecureContext({ ca }) };
    } catch (error) {
      // The watch keeps the previous CAs after this kind of error.
      throw error instanceof CertificateError ? new AccessError(error.message) : error;
    }
  };
  const watch = new WatchedFile({ file: name, read: load });
  return {
    mesh: expectedMesh,
    get current() {
      return watch.current;
    },
    get context() {
      return watch.current.context;
    },
    close: () => watch.close(),
  };
}

function meshOf(authorities: readonly X509Certificate[]): string {
  const [mesh, ...others] = new Set(authorities.flatMap((ca) => meshOfAuthority(ca) ?? []));
  if (mesh !== undefined && others.length === 0) return mesh;
  throw new CertificateError(
    "the CA does not determine the mesh name: set mesh in the connection string, or tls.mesh",
  );
}
