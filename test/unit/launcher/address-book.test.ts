// Tests how named machines agree on the IP addresses that their Sentinels use, and how each remembers them.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { AddressBook } from "../../../src/launcher/redis/address-book.js";
import { FitnessReport } from "../../../src/gen/mesh/v1/fitness.js";
import { agreedAddresses } from "../../../src/node/fitness/machine-addresses.js";

const EMPTY = FitnessReport.decode(new Uint8Array());
/** How each of three members resolves the name "a". The first is that machine, and undefined is a silent member. */
type Views = readonly (string | undefined)[];
const SAME: Views = ["10.0.0.1", "10.0.0.1", "10.0.0.1"];

let folder: string;
beforeEach(() => void (folder = mkdtempSync(path.join(tmpdir(), "taskmesh-book-"))));
afterEach(() => rmSync(folder, { recursive: true }));

function update(book: AddressBook, views: Views, needsAddress = true): void {
  const members = views.map((view, at) => ({
    ...{ id: `n${at}`, address: "", hosts: ["a"], isVoter: true, isSilent: view === undefined },
    report: {
      ...EMPTY,
      resolved: [{ host: "a", addresses: (view ?? "10.9.9.9").split(" "), needsAddress }],
    },
  }));
  book.update(agreedAddresses(members));
}

test.each<[string, Views, string]>([
  ["all agree", SAME, "10.0.0.1"],
  ["its own name is a loopback address", ["127.0.1.1 10.0.0.1", ...SAME.slice(1)], "10.0.0.1"],
  ["it has both IP versions", SAME.map((one) => `fd00::1 ${one}`), "10.0.0.1"],
  ["it is behind NAT", ["10.0.0.1", "203.0.113.1", "203.0.113.1"], "a"],
  ["a member has not confirmed it", ["10.0.0.1", "10.0.0.1", undefined], "a"],
  ["it is alone", ["127.0.1.1"], "a"],
])("the spelling of a machine if %s", async (_, views, expected) => {
  const book = await AddressBook.open(folder, []);

  update(book, views);

  expect(book.spelling("a")).toBe(expected);
});

test.each<[string, Views, string]>([
  ["a member is lost", [undefined, "10.0.0.1", "10.0.0.1"], "10.0.0.1"],
  ["the name moves", SAME.map(() => "10.0.0.7"), "10.0.0.7"],
  ["the name moves while a member is lost", ["10.0.0.7", "10.0.0.7", undefined], "a"],
])("an adopted address, after a restart in which %s", async (_, views, expected) => {
  const before = await AddressBook.open(folder, []);
  update(before, SAME);
  await before.save();
  const book = await AddressBook.open(folder, []);

  update(book, views);

  expect([book.spelling("a"), book.spelling("10.0.0.1")]).toEqual([expected, expected]);
  expect(book.named({ peers: [{ host: "10.0.0.1" }] })).toEqual({ peers: [{ host: "a" }] });
});

test("a name gives way to its address only while that is needed, even if a member is lost by then", async () => {
  const book = await AddressBook.open(folder, []);
  const { edition } = book;
  update(book, SAME, false);
  expect([book.spelling("a"), book.edition]).toEqual(["a", edition]);

  update(book, ["10.0.0.1", "10.0.0.1", undefined]);
  expect(book.spelling("a")).toBe("10.0.0.1");
  expect(book.edition).not.toBe(edition);

  update(book, SAME, false);
  expect([book.spelling("10.0.0.1"), book.edition]).toEqual(["a", edition]);
});

test.each([
  [true, false],
  [false, true],
])(
  "if a name fails to resolve and its machine is lost: %s, addresses are used: %s",
  (isLost, inUse) => {
    const resolved = [{ host: "a", addresses: ["10.0.0.1"], needsAddress: true }];
    const members = ["a", "b"].map((host) => ({
      ...{ id: host, address: "", hosts: [host], isVoter: true, isSilent: isLost && host === "a" },
      report: { ...EMPTY, resolved },
    }));

    expect(agreedAddresses(members)).toMatchObject([{ host: "a", inUse }]);
  },
);

test("a machine that is down loses its address to one that restarts there", async () => {
  const book = await AddressBook.open(folder, []);
  const common = { addresses: ["10.0.0.1"], inUse: true };
  book.update([{ ...common, host: "a", unanimous: true }]);

  book.update([{ ...common, host: "b", unanimous: false }]);

  expect(["a", "b"].map((host) => book.spelling(host))).toEqual(["a", "b"]);
});

test("an address that two names resolve to is that of the machine that runs", () => {
  const resolved = ["a", "b"].map((host) => ({
    host,
    addresses: ["10.0.0.1"],
    needsAddress: true,
  }));
  const members = ["a", "b"].map((host) => ({
    ...{ id: host, address: "", hosts: [host], isVoter: true, isSilent: host === "a" },
    report: { ...EMPTY, resolved },
  }));

  expect(agreedAddresses(members).map((one) => one.addresses)).toEqual([[], ["10.0.0.1"]]);
});

test("a new disk recognizes the address of a configured name, but does not adopt it", async () => {
  const book = await AddressBook.open(folder, ["10.0.0.2", "localhost"]);

  expect(book.named({ host: "127.0.0.1" })).toEqual({ host: "localhost" });
  expect(book.spelling("localhost")).toBe("localhost");
});
