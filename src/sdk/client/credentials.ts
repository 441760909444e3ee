// Builds an application's credentials from a certificate, a token or both. The required modules are loaded on
// demand.
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { CertificateSource, CertificateWatch } from "../../security/tls/certificate-watch.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import {
  FLAG,
  validateOptions,
  isString,
  requireOptions,
  STRING,
  ANY,
} from "../../rpc/calls/option-rules.js";

/** A token, or a token file that is reloaded when it changes. */
export type TokenOption = string | { readonly file: string };

/** Credentials for authenticating to the mesh. */
export interface Credentials {
  /**
   * The TLS certificate directory, or the PEM files `{ca, certificate, key}`. Files are reloaded
   * when they change.
   */
  readonly tls?: CertificateSource | undefined;
  /** A token created by `taskmesh tokens add`, or the `{file}` that contains it. */
  readonly token?: TokenOption | undefined;
  /** Allows sending the token to other machines in plaintext, without TLS. Default: false. */
  readonly insecure?: boolean | undefined;
}

export const CREDENTIAL_RULES = { tls: ANY, token: ANY, insecure: FLAG };

const TOKEN = /^[\x21-\x7e]{1,8192}$/;

export interface LoadedCredentials {
  /** Default: no TLS. */
  readonly channel: ChannelCredentials | undefined;
  /** For calls to a gateway. */
  readonly fetch: () => Promise<Fetch>;
  /** Stops watching the files. */
  close(): void;
}

/** @throws RefusedError "invalid_field" */
export async function loadCredentials({
  tls,
  token,
  insecure,
}: Credentials): Promise<LoadedCredentials> {
  const certificates = tls === undefined ? undefined : await loadCertificates(tls);
  const tokenSource = token === undefined ? undefined : await loadToken(token);
  const getFetch = async (): Promise<Fetch> => {
    const baseFetch = certificates === undefined ? fetch : await tlsFetchOf(certificates);
    if (tokenSource === undefined) return baseFetch;
    const { withTokenHeader } = await import("../../security/access/token-header.js");
    return withTokenHeader(baseFetch, () => Promise.resolve(tokenSource.current()), insecure);
  };
  return {
    channel: await channelOf(certificates, tokenSource?.current, insecure),
    fetch: getFetch,
    close: () => {
      certificates?.close();
      tokenSource?.close();
    },
  };
}

async function channelOf(
  certificates: CertificateWatch | undefined,
  token: (() => string) | undefined,
  insecure: boolean | undefined,
): Promise<ChannelCredentials | undefined> {
  if (certificates === undefined && token === undefined) return undefined;
  const { nodeChannelCredentials } = await import("../../security/tls/grpc-credentials.js");
  const channel = nodeChannelCredentials(certificates);
  if (token === undefined) return channel;
  const { withToken } = await import("../../security/access/token-credentials.js");
  return withToken(channel, { token, insecure });
}

async function tlsFetchOf(certificates: CertificateWatch): Promise<Fetch> {
  const { gatewayFetch } = await import("../../security/tls/gateway-fetch.js");
  return gatewayFetch(() => certificates.current, certificates.mesh);
}

async function loadCertificates(tls: CertificateSource): Promise<CertificateWatch> {
  if (!isString(tls)) {
    const files = { ca: STRING, certificate: STRING, key: STRING };
    validateOptions(files, tls, "tls.");
    requireOptions(files, tls, "ca", "certificate", "key");
  }
  const { watchApplicationCertificate } = await import("../../security/tls/certificate-watch.js");
  try {
    return watchApplicationCertificate(tls);
  } catch (error) {
    throw invalidField("tls", error instanceof Error ? error.message : String(error), error);
  }
}

interface TokenSource {
  readonly current: () => string;
  readonly close: () => void;
}

async function loadToken(source: TokenOption): Promise<TokenSource> {
  if (isString(source)) {
    if (!TOKEN.test(source))
      throw invalidField("token", "is not a valid token: pass it exactly as it was printed");
    return { current: () => source, close: () => undefined };
  }
  const rules = { file: STRING };
  validateOptions(rules, source, "token.");
  requireOptions(rules, source, "file");
  const { readToken } = await import("../../security/access/token-file.js");
  const { WatchedFile } = await import("../../security/access/secret-files.js");
  try {
    const watched = new WatchedFile({ file: source.file, read: readToken });
    return { current: () => watched.current, close: () => watched.close() };
  } catch (error) {
    throw invalidField("token", error instanceof Error ? error.message : String(error), error);
  }
}
