// Tests the detection of packet loss on scripted tables of the kernel.
import { expect, test } from "vitest";
import { LossyLinks } from "../../../../src/node/fitness/lossy-links.js";

const N3 = "0300090A";
const CONNECTIONS = [0, 1, 2, 3, 4, 5, 6, 7];

/** Whether a connection is retransmitting at a check. There are four checks per second. */
type Pattern = (check: number, connection: number) => boolean;
const clean: Pattern = () => false;
const lossy: Pattern = (check, connection) => Math.floor(check / 2) % 8 === connection;

/** Returns each change of the lossy peers in 30 s, and the files that were read. */
async function observe(toN2: Pattern, toN3: Pattern, host = "10.9.0.2", hex = "0200090A") {
  let [check, resent] = [0, 0];
  const rows = (remote: string, pattern: Pattern) =>
    CONNECTIONS.map(
      (at) =>
        `  ${at}: 0100090A:A00${at} ${remote}:C383 01 00000011:00000000 01:00000014 0000000${pattern(check, at) ? "A" : 0}     0        0 156 1\n`,
    ).join("");
  const files = new Set<string>();
  const read = (name: string) => {
    files.add(name);
    const snmp = `Tcp: RtoAlgorithm\nTcp: 1 200 120000 -1 5 5 0 0 16 9 ${50 * check} ${resent} 0 0 0\n`;
    return Promise.resolve({ snmp, tcp: rows(N3, toN3), tcp6: rows(hex, toN2) }[name] ?? "");
  };
  const links = new LossyLinks(() => 250 * check, read);
  const changes = [""];
  for (; check < 120; check++) {
    resent += CONNECTIONS.filter((at) => toN2(check, at) || toN3(check, at)).length;
    await links.check(new Map(Object.entries({ n2: `${host}:50051`, n3: "10.9.0.3:50051" })));
    if (changes.at(-1) !== links.lossyPeers.join()) changes.push(links.lossyPeers.join());
  }
  return { changes: changes.slice(1), files: [...files] };
}

test.each([
  ["IPv4", "10.9.0.2", "0200090A"],
  ["IPv4 on a dual-stack socket", "10.9.0.2", "0000000000000000FFFF00000200090A"],
  ["IPv6", "[fd00::2]", "000000FD000000000000000002000000"],
])("a lossy link over %s is reported until the loss ends", async (_, host, hex) => {
  const forSixSeconds: Pattern = (check, at) => check < 24 && lossy(check, at);
  expect((await observe(forSixSeconds, clean, host, hex)).changes).toEqual(["n2", ""]);
});

test.each<[string, Pattern, Pattern]>([
  ["a dead peer", (check, at) => check > 10 + at, clean],
  ["an outage that ends", (check, at) => check > 10 + at && check < 30 + 3 * at, clean],
  ["an occasional lost packet", (check, at) => check % 16 < 8 && at === 0, clean],
  ["loss on all links", lossy, lossy],
])("%s blames no link", async (_, toN2, toN3) => {
  expect(await observe(toN2, toN3)).toEqual({ changes: [], files: ["snmp", "tcp", "tcp6"] });
});

test("the connections are not listed while nothing is resent", async () => {
  expect(await observe(clean, clean)).toEqual({ changes: [], files: ["snmp"] });
});
