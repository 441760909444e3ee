// Tests formatting and parsing host:port with names, IPv4 and IPv6 addresses, and that ambiguous input is
// rejected.
import { describe, expect, it } from "vitest";
import {
  isHost,
  isWildcard,
  joinHostPort,
  parseHostPort,
} from "../../../../src/contract/input/host-port.js";

describe("host:port", () => {
  it.each([
    ["n1.mesh.svc", 50_051, "n1.mesh.svc:50051"],
    ["10.0.0.1", 1, "10.0.0.1:1"],
    ["::1", 65_535, "[::1]:65535"],
    ["2001:db8::7", 6_379, "[2001:db8::7]:6379"],
    ["fe80::1%eth0", 80, "[fe80::1%eth0]:80"],
  ])("round-trips %s and %i", (host, port, text) => {
    expect(joinHostPort(host, port)).toBe(text);
    expect(parseHostPort(text)).toEqual({ host, port });
  });

  it("accepts an address that is already in brackets", () => {
    expect(joinHostPort("[::1]", 80)).toBe("[::1]:80");
  });

  it.each([
    "",
    "host",
    "host:",
    ":80",
    "::1:80",
    "[::1]",
    "[host]:80",
    "host:65536",
    "a b:80",
    "a/b:80",
    "host:8x",
  ])("rejects malformed or ambiguous input: %s", (text) => {
    expect(parseHostPort(text)).toBeUndefined();
  });

  it.each([
    ["localhost", true],
    ["10.0.0.1", true],
    ["::1", true],
    ["[::1]", false],
    ["host:80", false],
    ["", false],
    ["a/b", false],
  ])("accepts a host only without a port or brackets: %s", (text, expected) => {
    expect(isHost(text)).toBe(expected);
  });

  it.each(["0.0.0.0", "::", "0:0:0:0:0:0:0:0", "::0", "0", "::ffff:0.0.0.0"])(
    "recognizes a wildcard address: %s",
    (host) => {
      expect(isWildcard(host)).toBe(true);
    },
  );

  it.each(["127.0.0.1", "::1", "n1", "10.0.0.0"])("does not treat %s as a wildcard", (host) => {
    expect(isWildcard(host)).toBe(false);
  });
});
