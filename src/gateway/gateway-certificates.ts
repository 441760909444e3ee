// A gateway's certificates: the mesh certificate for calls to nodes, and the one that it presents to clients,
// which may come from a public CA.
import type { Server as HttpServer } from "node:http";
import { Server as TlsServer, type TlsOptions } from "node:tls";
import { type Config, requiresClientCertificate } from "../platform/config/schema.js";
import { readKeyPair } from "../security/tls/certificate-files.js";
import {
  type CertificateLog,
  type CertificateWatch,
  KeyPairWatch,
  watchCertificates,
} from "../security/tls/certificate-watch.js";

export class GatewayCertificates {
  /** The mesh certificate, for calls to nodes. Undefined without TLS. */
  readonly mesh: CertificateWatch | undefined;
  readonly #serverCertificate: KeyPairWatch | undefined;
  readonly #requestsClientCertificate: boolean;

  /** @throws CertificateError */
  constructor(config: Pick<Config, "mesh" | "tls" | "gateway" | "access">, log: CertificateLog) {
    const { certificate, key } = config.gateway;
    this.mesh = watchCertificates(config, { role: "gateway" }, log);
    this.#serverCertificate =
      certificate === undefined || key === undefined
        ? this.mesh
        : new KeyPairWatch({ read: () => readKeyPair({ certificate, key }), log });
    this.#requestsClientCertificate = requiresClientCertificate(config);
  }

  /** The HTTPS options. Undefined for plain HTTP. */
  get tlsOptions(): TlsOptions | undefined {
    if (this.#serverCertificate === undefined) return undefined;
    // Accept connections without a certificate, so that the client gets a readable error.
    return {
      ...this.#secureContextOptions(),
      requestCert: this.#requestsClientCertificate,
      rejectUnauthorized: false,
    };
  }

  /** A current or upcoming problem with either certificate. */
  get problem(): string | undefined {
    return this.mesh?.problem ?? this.#serverCertificate?.problem;
  }

  /** The earliest expiry, in milliseconds since the epoch. */
  get expiresAtMs(): number | undefined {
    const expiries = [this.mesh, this.#serverCertificate].flatMap((one) => one?.expiresAtMs ?? []);
    return expiries.length === 0 ? undefined : Math.min(...expiries);
  }

  /** Makes the server use renewed certificates for new connections. */
  applyRenewals(server: HttpServer): void {
    if (!(server instanceof TlsServer)) return;
    for (const watch of new Set([this.mesh, this.#serverCertificate])) {
      watch?.onChange(() => server.setSecureContext(this.#secureContextOptions()));
    }
  }

  /** Stops watching for renewals. */
  close(): void {
    this.mesh?.close();
    this.#serverCertificate?.close();
  }

  #secureContextOptions(): Pick<TlsOptions, "ca" | "cert" | "key"> {
    const { certificate: cert, key } = this.#serverCertificate?.current ?? {};
    const ca = this.#requestsClientCertificate ? this.mesh?.current.ca : undefined;
    return { cert, key, ...(ca === undefined ? {} : { ca }) };
  }
}
