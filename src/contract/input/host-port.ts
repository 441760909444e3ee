// Parses and formats host:port addresses. The host is a name, an IPv4 address, or an IPv6 address in brackets,
// which separate its colons from the port's.
import { isIPv6 } from "node:net";

export interface HostPort {
  /** Without brackets. */
  readonly host: string;
  readonly port: number;
}

const HIGHEST_PORT = 65_535;
const WILDCARDS: readonly string[] = ["0.0.0.0", "[::]", "[::ffff:0:0]"];

/** @param host an IPv6 address may be given with or without brackets */
export function joinHostPort(host: string, port: number): string {
  return `${inBrackets(host)}:${port}`;
}

/** Returns undefined for invalid text, such as an IPv6 address without brackets. */
export function parseHostPort(text: string): HostPort | undefined {
  const [, bracketedHost, plainHost = "", digits = ""] =
    /^(?:\[([^[\]]+)\]|([^\s:[\]/]+)):(\d{1,5})$/.exec(text) ?? [];
  const port = Number(digits);
  if (digits === "" || port > HIGHEST_PORT) return undefined;
  if (bracketedHost === undefined) return { host: plainHost, port };
  return isIPv6(bracketedHost) ? { host: bracketedHost, port } : undefined;
}

/** Whether the text is a host name or IP address, without a port or brackets. */
export function isHost(text: string): boolean {
  return /^[^\s[\]/]{1,255}$/.test(text) && (!text.includes(":") || isIPv6(text));
}

/** Whether the host is a wildcard address, which can be listened on but not connected to. */
export function isWildcard(host: string): boolean {
  // The URL parser normalizes every spelling.
  const url = `http://${inBrackets(host)}/`;
  return URL.canParse(url) && WILDCARDS.includes(new URL(url).hostname);
}

/** Whether the host is reachable only from this machine. */
export function isLoopback(host: string): boolean {
  const url = `http://${inBrackets(host)}/`;
  if (!URL.canParse(url)) return false;
  const { hostname } = new URL(url);
  return /^(localhost|127\.\d+\.\d+\.\d+|\[::1\]|\[::ffff:7f[\da-f]{2}:[\da-f]+\])$/.test(hostname);
}

function inBrackets(host: string): string {
  return host.includes(":") && !host.startsWith("[") ? `[${host}]` : host;
}
