// What a gateway has of certificates: that of the mesh for its calls to nodes, and the one that its clients
// see, which may be of a CA that browsers know.
import type { Server as HttpServer } from "node:http";
import { Server as TlsServer, type TlsOptions } from "node:tls";
import type { Config } from "../platform/config/schema.js";
import { readKeyPair } from "../security/tls/certificate-files.js";
import {
  type CertificateLog,
  type CertificateWatch,
  KeyPairWatch,
  watchCertificates,
} from "../security/tls/certificate-watch.js";

export class GatewayCertificates {
  readonly #mesh: CertificateWatch | undefined;
  readonly #shown: KeyPairWatch | undefined;
  readonly #asksClients: boolean;

  /** @throws CertificateError */
  constructor(config: Pick<Config, "mesh" | "tls" | "gateway">, log: CertificateLog) {
    const { certificate, key, clients } = config.gateway;
    this.#mesh = watchCertificates(config, { role: "gateway" }, log);
    this.#shown =
      certificate === undefined || key === undefined
        ? this.#mesh
        : new KeyPairWatch({ read: () => readKeyPair({ certificate, key }), log });
    this.#asksClients = clients === "certified" && this.#mesh !== undefined;
  }

  /** That of the mesh, for calls to nodes; undefined where there is no TLS. */
  get mesh(): CertificateWatch | undefined {
    return this.#mesh;
  }

  /** For HTTPS; undefined where it is HTTP. */
  get server(): TlsOptions | undefined {
    if (this.#shown === undefined) return undefined;
    // Whoever shows none is let in all the same, to be answered in words.
    return { ...this.#context(), requestCert: this.#asksClients, rejectUnauthorized: false };
  }

  /** What is wrong with one of them, or soon will be. */
  get trouble(): string | undefined {
    return this.#mesh?.trouble ?? this.#shown?.trouble;
  }

  /** When the first of them ends: milliseconds since the epoch. */
  get expiresAtMs(): number | undefined {
    const ends = [this.#mesh, this.#shown].flatMap((one) => one?.expiresAtMs ?? []);
    return ends.length === 0 ? undefined : Math.min(...ends);
  }

  /** New connections to the server are made with whatever is new. */
  renew(server: HttpServer): void {
    if (!(server instanceof TlsServer)) return;
    for (const watch of new Set([this.#mesh, this.#shown])) {
      watch?.onChange(() => server.setSecureContext(this.#context()));
    }
  }

  /** Looks for new ones no more. */
  close(): void {
    this.#mesh?.close();
    this.#shown?.close();
  }

  #context(): Pick<TlsOptions, "ca" | "cert" | "key"> {
    const { certificate: cert, key } = this.#shown?.current ?? {};
    const ca = this.#asksClients ? this.#mesh?.current.ca : undefined;
    return { cert, key, ...(ca === undefined ? {} : { ca }) };
  }
}
