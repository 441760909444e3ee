// Creates certificates and a token for a scenario's mesh, as `taskmesh certs` and `taskmesh tokens` would.
import { newToken } from "../../security/access/access-token.js";
import { updateTokenFile } from "../../security/access/token-file.js";
import type { Config } from "../../platform/config/schema.js";
import { CertificateFolder } from "../../security/tls/certificate-folder.js";

const VALIDITY_DAYS = 1;
const HOSTS = ["localhost", "127.0.0.1", "::1"];

/**
 * Creates the certificates and the token file that the config names.
 * @returns the scenario's admin token
 */
export async function createCredentials(
  { mesh, tls, access }: Config,
  nodeIds: readonly string[],
): Promise<string> {
  const { folder } = tls;
  const { tokensFile } = access;
  if (folder === undefined || tokensFile === undefined)
    throw new Error("the config must set tls.folder and access.tokensFile");
  const certificates = new CertificateFolder(folder, mesh);
  await certificates.init();
  const issue = (role: "node" | "gateway" | "client", name: string): Promise<string> =>
    certificates.issue({ mesh, role, name }, HOSTS, VALIDITY_DAYS);
  for (const id of nodeIds) await issue("node", id);
  await issue("gateway", "gateway");
  await issue("client", "client");
  const { token, record } = newToken();
  const createdAt = new Date().toISOString();
  updateTokenFile(tokensFile, () => [
    { name: "scenario", ...record, grants: [{ role: "admin" }], createdAt },
  ]);
  return token;
}
