// Converts a connection string to the separate connection options.
import {
  ConnectionStringError,
  parseConnectionString,
} from "../../contract/input/connection-string.js";
import { invalidField } from "../../rpc/calls/client-errors.js";

export interface StringOptions {
  readonly nodes: readonly string[];
  readonly token: string | undefined;
  readonly tls: { readonly ca: string; readonly mesh: string | undefined } | undefined;
  readonly insecure: boolean;
}

/**
 * @param field the option, flag or variable that holds the string
 * @throws RefusedError "invalid_field"
 */
export function optionsOfString(text: unknown, field: string): StringOptions {
  if (typeof text !== "string") throw invalidField(field, "must be a string");
  try {
    const { nodes, token, mesh, authorities, insecure } = parseConnectionString(text);
    const tls = authorities.length === 0 ? undefined : { ca: authorities.join(""), mesh };
    return { nodes, token, tls, insecure };
  } catch (error) {
    throw error instanceof ConnectionStringError ? invalidField(field, error.message) : error;
  }
}
