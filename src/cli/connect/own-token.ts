// The token that commands show: named on the command line or in the environment, else that of the mesh itself where
// this machine has it, as its processes do.
import { existsSync } from "node:fs";
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { Config } from "../../platform/config/schema.js";
import { ExitError, exitCode } from "../exit.js";

/** What is printable and has no space: anything else is no header either. */
const TOKEN = /^[\x21-\x7e]{1,8192}$/;

/** @param given by `--token`. @throws ExitError, AccessError for a token that is none */
export async function tokenOf(
  { access }: Pick<Config, "access">,
  given?: string,
): Promise<string | undefined> {
  const { TASKMESH_TOKEN: fromEnvironment, TASKMESH_TOKEN_FILE: file } = process.env;
  const token = given ?? (fromEnvironment === "" ? undefined : fromEnvironment);
  if (token !== undefined) {
    if (TOKEN.test(token)) return token;
    throw new ExitError(
      "the token is malformed: pass it exactly as it was printed",
      exitCode.usage,
    );
  }
  const { meshTokenFile } = access;
  const isHere = meshTokenFile !== undefined && existsSync(meshTokenFile);
  const place = file === undefined || file === "" ? (isHere ? meshTokenFile : undefined) : file;
  if (place === undefined) return undefined;
  const { readToken } = await import("../../security/access/token-file.js");
  return readToken(place);
}

/** Shows it to nodes. */
export async function channelWith(
  channel: ChannelCredentials | undefined,
  token: string | undefined,
  { tls }: Pick<Config, "tls">,
): Promise<ChannelCredentials | undefined> {
  if (token === undefined) return channel;
  const { withToken } = await import("../../security/access/token-credentials.js");
  return withToken(channel, { token: () => token, insecure: tls.insecure });
}
